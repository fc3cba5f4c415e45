//! Access control: credentials, their revocation, and the grants of teams.

pub use quorate_protocol::access::{
    AuthorityInfo, CredentialId, CredentialInfo, CredentialKind, CredentialState, Grant, Owner, OwnerRole,
    REVOCATIONS_MAX, ROWS_MAX, Resource, RevokeTarget, Revoked, Right, TEAM_SHARE_PERCENT_DEFAULT,
};
