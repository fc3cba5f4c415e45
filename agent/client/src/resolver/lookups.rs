//! Runs each blocking lookup on a thread of its own, shares it among its callers, and keeps its result for the next.

use crate::mutex::lock;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long a caller waits for a lookup if there is a previous result.
const FRESH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the previous result may be returned while a lookup is slow.
const RESULT_LIFETIME: Duration = Duration::from_mins(5);
/// The maximum number of lookups in progress. Each has a thread, and may have a socket.
const RUNNING_MAX: usize = 256;
/// The maximum number of names whose results are kept.
const RESULTS_MAX: usize = 4096;

type Outcome<T> = Option<Result<T, Arc<io::Error>>>;

/// The lookups in progress, and the last result for each name.
pub(super) struct Lookups<T>(Mutex<State<T>>);

struct State<T> {
    running: BTreeMap<String, watch::Receiver<Outcome<T>>>,
    results: BTreeMap<String, (Instant, T)>,
}

impl<T: Clone + Send + Sync> Lookups<T> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(State { running: BTreeMap::new(), results: BTreeMap::new() }))
    }

    /// Returns the result of `look_up`, or of the lookup of `name` that is already running. If that is slow, returns the
    /// previous result instead.
    pub(super) async fn get(
        &'static self,
        name: &str,
        look_up: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let mut running = self.start(name, look_up)?;
        if tokio::time::timeout(FRESH_TIMEOUT, running.wait_for(Option::is_some)).await.is_err()
            && let Some(previous) = self.previous(name)
        {
            return Ok(previous);
        }
        match running.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone()) {
            Some(result) => result.map_err(|error| match error.raw_os_error() {
                Some(code) => io::Error::from_raw_os_error(code),
                None => io::Error::new(error.kind(), error),
            }),
            None => Err(io::Error::other("the lookup was interrupted")),
        }
    }

    fn previous(&self, name: &str) -> Option<T> {
        let state = lock(&self.0);
        state.results.get(name).filter(|(at, _)| at.elapsed() < RESULT_LIFETIME).map(|(_, result)| result.clone())
    }

    fn start(
        &'static self,
        name: &str,
        look_up: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<watch::Receiver<Outcome<T>>> {
        let mut state = lock(&self.0);
        if let Some(running) = state.running.get(name) {
            return Ok(running.clone());
        }
        if state.running.len() >= RUNNING_MAX {
            return Err(io::Error::other(format!("{RUNNING_MAX} other lookups are waiting for the name servers")));
        }
        let (sender, receiver) = watch::channel(None);
        let key = name.to_owned();
        // A runtime waits for its blocking tasks at shutdown, and a stopping program must not wait for DNS.
        thread::Builder::new().name("resolver".into()).spawn(move || {
            let result = look_up();
            lock(&self.0).finish(key, result.as_ref().ok().cloned());
            sender.send_replace(Some(result.map_err(Arc::new)));
        })?;
        state.running.insert(name.to_owned(), receiver.clone());
        Ok(receiver)
    }
}

impl<T> State<T> {
    fn finish(&mut self, name: String, result: Option<T>) {
        self.running.remove(&name);
        self.results.remove(&name);
        if self.results.len() >= RESULTS_MAX {
            self.results.retain(|_, (at, _)| at.elapsed() < RESULT_LIFETIME);
        }
        if let Some(result) = result.filter(|_| self.results.len() < RESULTS_MAX) {
            self.results.insert(name, (Instant::now(), result));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// Returns a lookup that ends with the value that is sent to it.
    fn slow() -> (mpsc::Sender<u32>, impl FnOnce() -> io::Result<u32>) {
        let (sender, receiver) = mpsc::channel();
        (sender, move || receiver.recv().map_err(io::Error::other))
    }

    async fn wait_until_idle(lookups: &Lookups<u32>) {
        while !lock(&lookups.0).running.is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn slow_lookup_outlives_its_caller_and_delays_no_other_name() {
        static LOOKUPS: Lookups<u32> = Lookups::new();
        let (answer, first) = slow();
        assert!(tokio::time::timeout(Duration::ZERO, LOOKUPS.get("slow", first)).await.is_err());
        assert_eq!(LOOKUPS.get("fast", || Ok(7)).await.unwrap(), 7);
        answer.send(1).unwrap();
        wait_until_idle(&LOOKUPS).await;

        let (answer, second) = slow();
        assert_eq!(LOOKUPS.get("slow", second).await.unwrap(), 1);
        assert_eq!(LOOKUPS.get("slow", || Ok(9)).await.unwrap(), 1, "the running lookup is shared");
        drop(answer);
        wait_until_idle(&LOOKUPS).await;
        assert_eq!(LOOKUPS.previous("slow"), None, "a failure ends the previous result");
    }
}
