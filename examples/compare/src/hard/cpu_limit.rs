//! Leaves the members a third of one core, without the privileges that a control group needs.

use crate::process::{self, Process};
use anyhow::{Context, Result};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The number of processes that compete with the members. Each has a session of its own, and the kernel's autogroups
/// divide a core equally among sessions, whatever their numbers of threads.
const SPINNERS: usize = 2;

/// Confines processes to one core, which they share with spinning processes.
pub(crate) struct CpuLimit {
    pids: Vec<u32>,
    all_cores: CpuSet,
    _spinners: Vec<Process>,
}

impl CpuLimit {
    pub(crate) fn impose(pids: Vec<u32>) -> Result<Self> {
        let (all_cores, mut one_core) = (sched_getaffinity(None)?, CpuSet::new());
        one_core.set((0..CpuSet::MAX_CPU).find(|core| all_cores.is_set(*core)).context("no core is available")?);
        let spinners: Vec<_> = (0..SPINNERS).map(|_| process::spinner()).collect::<Result<_>>()?;
        spinners.iter().map(Process::id).chain(pids.iter().copied()).try_for_each(|pid| confine(pid, &one_core))?;
        Ok(Self { pids, all_cores, _spinners: spinners })
    }

    pub(crate) fn lift(self) -> Result<()> {
        self.pids.iter().try_for_each(|pid| confine(*pid, &self.all_cores))
    }
}

/// Sets the cores of all threads of a process. Later threads inherit them.
fn confine(pid: u32, cores: &CpuSet) -> Result<()> {
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let id = thread?.file_name().to_string_lossy().parse()?;
        match sched_setaffinity(Pid::from_raw(id), cores) {
            // The thread has just exited.
            Err(rustix::io::Errno::SRCH) => {}
            result => result?,
        }
    }
    Ok(())
}
