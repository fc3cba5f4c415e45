//! Measures how whole-log operations (scrub, repair, catch-up, trim and backup) affect append latency on a real
//! cluster, compared with quiet periods of the same run.
//!
//! The arguments select some of the operations below. Three agents hold a log of `QUORATE_HEAL_MIB` (1024) MiB. A client
//! continuously appends small records to the leader at a fixed rate; latency is measured from each record's scheduled
//! time. Each operation runs `QUORATE_HEAL_ROUNDS` (5) times, each time between two quiet periods, so that background
//! load affects both measurements. The output shows the operation's throughput, the p99 append latency in the quiet and
//! busy periods, and their ratio, per round and as a median.
//!
//! - scrub: the leader restarts and reads its whole log, as it does soon after every start;
//! - repair: a follower starts with nine of sixteen segments overwritten or deleted, and fetches them again;
//! - catch-up: an agent with an empty disk joins and replicates the log;
//! - backup: `quorate backup` reads all records from a follower; the speed of a plain copy of the same files is printed
//!   for comparison;
//! - newcomer: without appends, the time an agent with an empty disk needs to replicate the whole log, and its last
//!   tenth after the rest was trimmed;
//! - trim: all three agents delete the log, which is refilled for each round;
//! - state: an agent with an empty disk joins a fully trimmed log and fetches a snapshot with 900,000 streams;
//! - together: a repair, while an agent with an empty disk replicates the log and fetches such a snapshot.
//!
//! If `QUORATE_HEAL_OTHER_DIR` is set, the recovering agent and the backup write there, to simulate a separate machine.
//! `QUORATE_HEAL_SCRUB_MIB_PER_SECOND` overrides the agent option of the same name. `QUORATE_HEAL_TIMELINE` names a file
//! to which every append is added as a line: its scheduled time since the Unix epoch and its latency, both in
//! microseconds, and `busy` or `quiet`.

mod load;
mod replicas;

use crate::fleet::wait_until;
use crate::samples::median;
use crate::settings::{is_brief, pause, pick, select, setting};
use load::Load;
use quorate::client::Status;
use replicas::Replicas;
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

const PARTS: [&str; 8] = ["scrub", "repair", "catch-up", "backup", "newcomer", "trim", "state", "together"];
const MIB: f64 = 1024.0 * 1024.0;
/// Length of the quiet periods before and after each operation.
const QUIET: Duration = Duration::from_secs(4);
/// Delay before a quiet period, to let the previous activity settle.
const SETTLE: Duration = Duration::from_secs(1);
/// Bytes left intact at both ends of a corrupted segment. They keep the damage in adjacent segments from merging into
/// one damaged range.
const INTACT_BYTES: usize = 2 << 20;
/// Size of a full segment.
const SEGMENT_MIB: usize = 64;
/// Minimum size of a segment to corrupt.
const SEGMENT_BYTES_MIN: u64 = 48 << 20;
/// Number of segments per agent that may remain after a trim.
const SEGMENTS_LEFT: usize = 3;
/// Number of segments that the benchmark corrupts by overwriting their contents. This equals the number of segments
/// that an agent verifies in full at every startup.
const OVERWRITTEN_SEGMENTS: usize = 3;
/// Number of streams in the large snapshot, close to the maximum that a log supports.
const STREAMS: usize = 900_000;

/// Measurements of one operation and the quiet periods around it.
struct Round {
    mib_per_second: f64,
    quiet: Vec<Duration>,
    busy: Vec<Duration>,
    failed: usize,
}

pub(crate) fn run(args: &[String]) {
    let (parts, rounds) = (select(&PARTS, args), setting("QUORATE_HEAL_ROUNDS", 5, 1));
    let is_selected = |part: &str| parts.contains(&part);
    let mut fleet = Replicas::new();
    let mib = setting("QUORATE_HEAL_MIB", 1024, SEGMENT_MIB + 1);
    if parts.iter().all(|part| ["state", "together"].contains(part)) {
        // These operations begin with a trim, which only needs a full segment to delete.
        fleet.fill(SEGMENT_MIB);
    } else {
        fleet.fill(mib);
        // Some disks stay slow for a while after bulk writes, which would distort the first quiet period.
        sleep(pause(10 * SETTLE));
    }
    let oldest_segments = |fleet: &Replicas| ["n1", "n2", "n3"].map(|name| fleet.segments(name).remove(0));
    let first_segments = oldest_segments(&fleet);
    if is_selected("scrub") {
        report("scrub", (0..rounds).map(|_| scrub(&mut fleet)));
    }
    if is_selected("repair") {
        report("repair", (0..rounds).map(|_| repair(&mut fleet, None)));
    }
    if is_selected("catch-up") {
        report("catch-up", (0..rounds).map(|n| catch_up(&mut fleet, n + 4)));
    }
    if is_selected("backup") {
        report("backup", (0..rounds).map(|_| backup(&fleet)));
        println!("figure copy: {:.0} MiB/s", median((0..rounds).map(|_| fleet.copy("n2") / MIB)));
    }
    if is_selected("newcomer") {
        newcomer(&mut fleet, rounds);
    }
    if is_selected("trim") {
        report("trim", (0..rounds).map(|n| trim(&fleet, if n == 0 { 0 } else { mib })));
    }
    if is_selected("state") || is_selected("together") {
        fleet.fill_streams(pick(STREAMS, 10));
        // A brief run fills no further segment, so an earlier trim may have left only the one that is being written.
        let oldest = pick(oldest_segments(&fleet), first_segments);
        fleet.trim(fleet.leader_status().next);
        // An agent keeps two checkpoints (snapshots of its state), and deletes log entries only up to the older one.
        // The trim therefore takes effect only when new checkpoints have been written.
        wait_until("the log is cut", || {
            let is_cut = oldest.iter().all(|path| !path.exists());
            // A brief run writes too little to cause further checkpoints, but each trim causes one.
            if !is_cut && is_brief() {
                fleet.fill_streams(1);
                fleet.trim(fleet.leader_status().next);
            }
            is_cut.then_some(())
        });
    }
    if is_selected("state") {
        report("state", (0..rounds).map(|n| snapshot_transfer(&mut fleet, n + 300)));
    }
    if is_selected("together") {
        fleet.fill(mib);
        sleep(pause(10 * SETTLE));
        report("together", (0..rounds).map(|n| repair(&mut fleet, Some(n + 400))));
    }
}

/// Prints each round's results as it completes, then the medians.
fn report(what: &str, rounds: impl Iterator<Item = Round>) {
    let mut all = Vec::new();
    for (n, round) in rounds.enumerate() {
        let (quiet, busy) = (percentile(&round.quiet, 99.0), percentile(&round.busy, 99.0));
        let ratio = busy / quiet;
        println!(
            "{what} {n}: {:.0} MiB/s; append p50 {:.2} -> {:.2} ms, p99 {quiet:.2} -> {busy:.2} ms, ratio {ratio:.2} \
             ({} and {} appends, {} failed; load of the machine {})",
            round.mib_per_second,
            percentile(&round.quiet, 50.0),
            percentile(&round.busy, 50.0),
            round.quiet.len(),
            round.busy.len(),
            round.failed,
            machine_load(),
        );
        all.push((round, ratio));
    }
    let speeds = all.iter().map(|(round, _)| round.mib_per_second);
    let ratios = all.iter().map(|(_, ratio)| *ratio);
    let pooled = |of: fn(&Round) -> &Vec<Duration>| {
        percentile(&all.iter().flat_map(|(round, _)| of(round).clone()).collect::<Vec<_>>(), 99.0)
    };
    let (quiet, busy) = (pooled(|round| &round.quiet), pooled(|round| &round.busy));
    println!(
        "figure {what}: {:.0} MiB/s; append p99 times {:.2} (median of {} rounds), {quiet:.2} -> {busy:.2} ms, times \
         {:.2} (all rounds together)",
        median(speeds),
        median(ratios),
        all.len(),
        busy / quiet,
    );
}

/// Restarts the leader and measures the scrub of its whole log.
fn scrub(fleet: &mut Replicas) -> Round {
    fleet.stop("n1");
    fleet.start("n1", std::env::var("QUORATE_HEAL_SCRUB_MIB_PER_SECOND").ok().map(|rate| rate.parse().unwrap()));
    fleet.restore_leader();
    let load = Load::on(fleet.connect("n1"));
    sleep(pause(SETTLE));
    let quiet = Instant::now();
    let bytes = || fleet.leader_status().disk.scrub;
    let first = wait_until("the scrub begins", || Some(bytes()).filter(|scrub| scrub.bytes_total > 0));
    let started = Instant::now();
    assert!(first.cycles == 0 || is_brief(), "the log is too short, or the machine too slow, to see the scrub begin");
    let last = wait_until("the scrub ends", || Some(bytes()).filter(|scrub| scrub.cycles > 0));
    let ended = Instant::now();
    let read = last.bytes_total - first.bytes_total;
    finish(load, quiet, started, ended, read)
}

/// Corrupts much of a follower's log and measures the repair. If `newcomer` is `Some(N)`, a new agent named `nN` joins
/// with an empty disk during the repair.
fn repair(fleet: &mut Replicas, newcomer: Option<usize>) -> Round {
    fleet.restore_leader();
    fleet.stop("n3");
    // Every restart opens a new segment, so recent writes are in small segments. Only corrupt the large ones.
    let mut segments = fleet.segments("n3");
    segments.retain(|path| fs::metadata(path).unwrap().len() > SEGMENT_BYTES_MIN);
    let overwritten = pick(OVERWRITTEN_SEGMENTS, 1);
    assert!(segments.len() >= overwritten, "the log is too short");
    for path in segments.iter().rev().take(overwritten) {
        let mut bytes = fs::read(path).unwrap();
        let body = INTACT_BYTES..bytes.len() - INTACT_BYTES;
        bytes[body].iter_mut().for_each(|byte| *byte ^= 0x55);
        fs::write(path, bytes).unwrap();
        fs::File::open(path).unwrap().sync_all().unwrap();
    }
    let older = segments.len() - overwritten;
    let deleted: Vec<_> = segments.iter().take(older).skip(1).step_by(2).collect();
    deleted.iter().for_each(|path| fs::remove_file(path).unwrap());
    let ranges = (deleted.len() + overwritten) as u64;
    let load = Load::on(fleet.connect("n1"));
    sleep(pause(SETTLE));
    let quiet = Instant::now();
    sleep(pause(QUIET));
    fleet.start("n3", Some(0));
    // Start measuring once the agent responds: the verification of segments at startup must not count as repair time.
    let first = wait_until("the damage is known", || fleet.status("n3").ok()).disk;
    let started = Instant::now();
    assert!(first.damaged_ranges + 2 > ranges, "{} of {ranges} ranges are known", first.damaged_ranges);
    let newcomer = newcomer.map(|number| (format!("n{number}"), fleet.leader_status().next));
    newcomer.iter().for_each(|(name, _)| fleet.start(name, Some(0)));
    let fully_repaired = || fleet.status("n3").ok().filter(|status| status.disk.damaged_ranges == 0);
    let repaired = wait_until("all is repaired", fully_repaired).disk.repaired_bytes - first.repaired_bytes;
    let copied = newcomer.as_ref().map_or(0, |(name, next)| wait_for_snapshot(fleet, name, *next).bytes);
    let ended = Instant::now();
    newcomer.iter().for_each(|(name, _)| fleet.leave(name));
    finish(load, quiet, started, ended, repaired + copied)
}

/// Waits until a new agent has installed a snapshot and has all records before offset `next`.
fn wait_for_snapshot(fleet: &Replicas, name: &str, next: u64) -> Status {
    let is_caught_up = |status: &Status| status.raft == "learner" && status.next >= next;
    let status = wait_until("the newcomer has the state", || fleet.status(name).ok().filter(is_caught_up));
    fleet.wait_log(name, &["took the state"]);
    status
}

/// Measures a new agent with an empty disk replicating the log.
fn catch_up(fleet: &mut Replicas, number: usize) -> Round {
    fleet.restore_leader();
    let load = Load::on(fleet.connect("n1"));
    sleep(pause(SETTLE));
    let quiet = Instant::now();
    sleep(pause(QUIET));
    let name = format!("n{number}");
    let started = Instant::now();
    fleet.start(&name, Some(0));
    let caught_up = || {
        let found = fleet.members("n1").ok()?.into_iter().find(|member| member.name == name)?;
        (found.raft == "learner" && found.lag.is_some_and(|lag| lag < 64)).then_some(())
    };
    wait_until("the newcomer has caught up", caught_up);
    let ended = Instant::now();
    let bytes = fleet.leader_status().bytes;
    fleet.leave(&name);
    finish(load, quiet, started, ended, bytes)
}

/// Measures a new agent with an empty disk fetching a large snapshot.
fn snapshot_transfer(fleet: &mut Replicas, number: usize) -> Round {
    fleet.restore_leader();
    let load = Load::on(fleet.connect("n1"));
    sleep(pause(SETTLE));
    let quiet = Instant::now();
    sleep(pause(QUIET));
    let (name, next) = (format!("n{number}"), fleet.leader_status().next);
    let started = Instant::now();
    fleet.start(&name, Some(0));
    wait_for_snapshot(fleet, &name, next);
    let ended = Instant::now();
    fleet.leave(&name);
    finish(load, quiet, started, ended, fleet.checkpoint_bytes("n1"))
}

/// Measures how long a new replica takes to copy the whole log, and how long it takes once the log has been trimmed to
/// its last tenth.
fn newcomer(fleet: &mut Replicas, rounds: usize) {
    let seconds = |fleet: &mut Replicas, number: usize| {
        let name = format!("n{number}");
        let started = Instant::now();
        fleet.start(&name, Some(0));
        let caught_up = || {
            let found = fleet.members("n1").ok()?.into_iter().find(|member| member.name == name)?;
            let is_caught_up = fleet.status(&name).is_ok_and(|status| status.next == fleet.leader_status().next);
            (found.raft == "learner" && found.lag == Some(0) && is_caught_up).then_some(())
        };
        wait_until("the newcomer is whole", caught_up);
        let elapsed = started.elapsed().as_secs_f64();
        fleet.leave(&name);
        elapsed
    };
    fleet.restore_leader();
    let full_log_secs = median((0..rounds).map(|n| seconds(fleet, n + 100)));
    let (next, before) = (fleet.leader_status().next, fleet.segments("n1").len());
    fleet.trim(next - next / 10);
    // Allow for a few extra segments. The log is cut only at an entry that marks a checkpoint (a snapshot of the
    // state), and that entry may be a few segments before the trim offset.
    let left = before / 10 + 2 * SEGMENTS_LEFT;
    wait_until("the old segments are gone", || (fleet.segments("n1").len() <= left).then_some(()));
    let trimmed_log_secs = median((0..rounds).map(|n| seconds(fleet, n + 200)));
    println!(
        "figure newcomer: {full_log_secs:.2} s for the whole log, {trimmed_log_secs:.2} s for its last tenth, times {:.2}",
        trimmed_log_secs / full_log_secs
    );
}

/// Measures a backup of all records from a follower to a file.
fn backup(fleet: &Replicas) -> Round {
    fleet.restore_leader();
    let load = Load::on(fleet.connect("n1"));
    sleep(pause(SETTLE));
    let quiet = Instant::now();
    sleep(pause(QUIET));
    let started = Instant::now();
    let file = fleet.backup("n2");
    let round = finish(load, quiet, started, Instant::now(), fs::metadata(&file).unwrap().len());
    // Deleting the file stalls the disk, so do it outside the measurement.
    fs::remove_file(file).unwrap();
    round
}

/// Appends `mib` MiB, then measures trimming all records and deleting their segments on all three agents.
fn trim(fleet: &Replicas, mib: usize) -> Round {
    fleet.restore_leader();
    fleet.fill(mib);
    let load = Load::on(fleet.connect("n1"));
    // Pause before measuring. An agent deletes segments faster than it has recently written them. Filling the log has
    // just raised the write rate, so deletion would be unusually fast.
    sleep(pause(10 * SETTLE));
    let quiet = Instant::now();
    sleep(pause(QUIET));
    let all = || ["n1", "n2", "n3"].map(|name| fleet.segments(name).len()).iter().sum::<usize>();
    let before = all();
    let started = Instant::now();
    fleet.trim(fleet.leader_status().next);
    // A trim leaves each agent's active segment and its neighbours on disk.
    wait_until("the old segments are gone", || (all() <= 3 * SEGMENTS_LEFT).then_some(()));
    let ended = Instant::now();
    let bytes = (before - all()) as u64 * (64 << 20);
    finish(load, quiet, started, ended, bytes)
}

/// Runs the second quiet period, stops the load, and splits the latencies into busy (`started` to `ended`) and quiet
/// (before and after).
fn finish(load: Load, quiet: Instant, started: Instant, ended: Instant, bytes: u64) -> Round {
    sleep(pause(SETTLE));
    let second_quiet_start = Instant::now();
    sleep(pause(QUIET));
    let results = load.stop();
    if let Some(path) = std::env::var_os("QUORATE_HEAL_TIMELINE") {
        results.write_timeline(path.as_ref(), started..ended);
    }
    let mut quiet_latencies = results.between(quiet, started.min(quiet + 2 * QUIET));
    quiet_latencies.extend(results.between(second_quiet_start, Instant::now()));
    let mib_per_second = bytes as f64 / MIB / (ended - started).as_secs_f64();
    Round { mib_per_second, quiet: quiet_latencies, busy: results.between(started, ended), failed: results.failed }
}

/// Returns the given percentile of `times`, in milliseconds.
fn percentile(times: &[Duration], percent: f64) -> f64 {
    let mut times = times.to_vec();
    times.sort();
    let at = (times.len() as f64 * percent / 100.0) as usize;
    times.get(at.min(times.len().saturating_sub(1))).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}

fn machine_load() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().unwrap_or("unknown").to_owned()
}
