//! What agents measure and observe: the details of a status, and the diagnostics that may explain why a cluster is
//! unavailable or why an agent cannot join.

pub use quorate_protocol::api::{
    AppendStages, Counts, DamagedEntries, DiskHealth, DiskSpace, Histogram, Latency, Overview, QueueLoad, ScrubState,
};
pub use quorate_protocol::diagnostics::{
    AgentDiagnostics, AutopilotDiagnostics, CertificateDiagnostics, ClockDiagnostics, ClusterDiagnostics,
    ConnectFailure, DiskDiagnostics, FailedInbound, FailedJoin, FormationDiagnostics, LevelDiagnostics,
    MemberDiagnostics, PeerDiagnostics, Problem, RaftDiagnostics, RegistryDiagnostics, RejectedAgent,
};
