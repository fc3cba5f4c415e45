//! The commands that manage access: `token`, `revoke`, `grant`, `access` and `ca`.

pub(super) mod authority;
mod cluster_token;
pub(super) mod grant;
mod list;
mod lockout;
mod names;
pub(super) mod revoke;
mod rows;
mod share;
pub(super) mod table;
pub(super) mod token;
