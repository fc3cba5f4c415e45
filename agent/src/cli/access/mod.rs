//! The commands that manage access: `token`, `revoke`, `grant`, `access` and `ca`.

pub(super) mod authority;
pub(super) mod grant;
pub(super) mod list;
pub(super) mod revoke;
mod rows;
pub(super) mod token;
