//! Builds the monitoring overview: status, members, services and metrics in one response.

use super::members::members;
use super::parts::ReportSources;
use super::status::status;
use crate::node::replica::tolerance::Tolerance;
use quorate_protocol::api::Overview;
use quorate_protocol::services::Service;

pub(crate) fn overview(parts: ReportSources<'_>, tolerance: &Tolerance, services: &[Service]) -> Overview {
    let counts = parts.cx.counts.all(parts.now.mono);
    let mut overview = Overview::new(status(parts, tolerance), members(parts), services.to_vec(), counts);
    let fsync = &parts.log.replication.writes.latency;
    overview.fsync = fsync.histogram().clone();
    [overview.queue, overview.replicate, overview.total] = parts.appends.histograms();
    overview.keys = super::keys::metrics(parts);
    overview.pins = super::pins::metrics(parts);
    overview.lags = super::lags::largest_lags(parts.cx);
    overview
}
