//! Diagnostics: an agent's own observations, which may explain why its cluster is unavailable or why the agent cannot
//! join. Plain data.
//!
//! [`quorate_protocol::diagnostics`] has the details.

pub use quorate_protocol::diagnostics::{
    AgentDiagnostics, AutopilotDiagnostics, CertificateDiagnostics, ClockDiagnostics, ClusterDiagnostics,
    ConnectFailure, DiskDiagnostics, FailedInbound, FailedJoin, FormationDiagnostics, LevelDiagnostics,
    MemberDiagnostics, PeerDiagnostics, Problem, RaftDiagnostics, RegistryDiagnostics, RejectedAgent,
};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    AgentDiagnostics as Facts, AutopilotDiagnostics as AutopilotFacts, CertificateDiagnostics as CertificateFacts,
    ClockDiagnostics as ClockFacts, ClusterDiagnostics as Picture, ConnectFailure as Trouble,
    DiskDiagnostics as DiskFacts, FailedInbound as KnockFacts, FailedJoin as DialFacts,
    FormationDiagnostics as FormationFacts, LevelDiagnostics as LevelFacts, MemberDiagnostics as MemberFacts,
    PeerDiagnostics as Heard, RaftDiagnostics as RaftFacts, RegistryDiagnostics as RegistryFacts,
    RejectedAgent as StrangerFacts,
};
