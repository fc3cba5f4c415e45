//! A random test of the procedures that operators apply to stored data, with a model of what must result.
//!
//! Three agents have a main log, a plain shard and two compacted ones. Each step applies a procedure to one log that is
//! empty, quiet or busy. It then compares all logs with the model, searches the disks for erased values, and checks that
//! the cluster has settled. `QUORATE_SEED` repeats the choices of a run.

mod backups;
mod checks;
mod deletion;
mod machines;
mod model;
mod settling;
mod trial;
mod writer;

use model::Log;
use std::time::{Duration, Instant};
use trial::Trial;

/// How long a log gets no requests before it counts as quiet. A shard then rests.
const QUIET_AFTER: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug)]
enum Procedure {
    Trim,
    TrimAll,
    LimitThatDeletesNothing,
    LimitThatDeletes,
    Round,
    Backups,
    Restore,
    Recover,
    Rebuild,
    Import,
    ReplaceAgent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    Empty,
    Quiet,
    Busy,
}

const PROCEDURES: [Procedure; 12] = {
    use Procedure::*;
    [
        Trim,
        TrimAll,
        LimitThatDeletesNothing,
        LimitThatDeletes,
        Round,
        Backups,
        Restore,
        Restore,
        Recover,
        Rebuild,
        Import,
        ReplaceAgent,
    ]
};

fn step(trial: &mut Trial, procedure: Procedure, log: Log, load: Load) {
    println!("--- {procedure:?} of the {log:?} log, which is {load:?}");
    trial.write(log);
    match load {
        Load::Empty => trial.trim_all(log),
        Load::Quiet => std::thread::sleep(QUIET_AFTER),
        Load::Busy => trial.start_writer(log),
    }
    match procedure {
        Procedure::Trim => trial.trim(log),
        Procedure::TrimAll => trial.trim_all(log),
        Procedure::LimitThatDeletesNothing => trial.set_long_age_limit(log),
        Procedure::LimitThatDeletes => trial.apply_short_limit(log),
        Procedure::Round => trial.compact(log),
        Procedure::Backups => trial.back_up_for_days(log, load),
        Procedure::Restore => {
            trial.back_up_for_days(log, load);
            trial.restore();
        }
        Procedure::Recover => trial.recover(log),
        Procedure::Rebuild => trial.rebuild(log),
        Procedure::Import => trial.export_and_import(log),
        Procedure::ReplaceAgent => trial.replace_agent(),
    }
    trial.stop_writer();
    trial.check_reads();
    trial.check_disks();
    trial.check_settled();
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

fn run_steps(seed: u64, steps: &[(Procedure, Log, Load)]) {
    let mut trial = Trial::new(variable("QUORATE_SEED").unwrap_or(seed));
    steps.iter().for_each(|&(procedure, log, load)| step(&mut trial, procedure, log, load));
}

#[test]
fn deletions_leave_what_the_model_has() {
    run_steps(
        1,
        &[
            (Procedure::Round, Log::Compacted, Load::Busy),
            (Procedure::LimitThatDeletesNothing, Log::Compacted, Load::Quiet),
            (Procedure::TrimAll, Log::Plain, Load::Quiet),
            (Procedure::LimitThatDeletes, Log::Main, Load::Busy),
            (Procedure::Trim, Log::ShortLag, Load::Quiet),
        ],
    );
}

#[test]
fn restores_give_what_the_model_had() {
    run_steps(
        2,
        &[
            (Procedure::LimitThatDeletesNothing, Log::Main, Load::Busy),
            (Procedure::Restore, Log::Compacted, Load::Quiet),
            (Procedure::Restore, Log::Plain, Load::Busy),
            (Procedure::Import, Log::Main, Load::Empty),
        ],
    );
}

#[test]
fn recoveries_keep_what_the_model_has() {
    run_steps(
        3,
        &[
            (Procedure::Rebuild, Log::Plain, Load::Busy),
            (Procedure::Recover, Log::ShortLag, Load::Empty),
            (Procedure::ReplaceAgent, Log::Compacted, Load::Busy),
        ],
    );
}

/// `QUORATE_PROCEDURE_SECONDS` sets the time after which no further step begins.
#[test]
#[ignore = "slow; `.ci/release-check` runs it"]
fn random_procedures_agree_with_the_model() {
    let end = Instant::now() + Duration::from_secs(variable("QUORATE_PROCEDURE_SECONDS").unwrap_or(120));
    let mut trial = Trial::new(variable("QUORATE_SEED").unwrap_or_else(|| getrandom::u64().unwrap()));
    while Instant::now() < end {
        let (procedure, log) = (trial.random.pick(&PROCEDURES), trial.random.pick(&Log::ALL));
        let load = trial.random.pick(&[Load::Empty, Load::Quiet, Load::Busy]);
        step(&mut trial, procedure, log, load);
    }
}
