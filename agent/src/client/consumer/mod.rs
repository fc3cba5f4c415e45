//! Consumers: reading with a place that the log keeps, by one program at a time.

mod reading;

use super::error::ClientError;
use super::item::Item;
use super::level::Needed;
use super::{Client, Producer, unexpected};
use crate::api::{Appended, Ask, CONSUMERS_TOLD_MAX, Code, Commit, ConsumeAsk, ConsumerInfo, Effect, Failure, Start};
use crate::record::Record;
use crate::wire::rpc::{Request, Response};
use reading::Reading;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// What agents need for it.
const NEEDED: Needed = Needed { level: 4, what: "have consumers" };
/// An owner that has nothing to say says so, long before the log gives its consumer to somebody else.
const RENEW_EVERY: Duration = Duration::from_secs(3);
/// Between two tries while no agent can help.
const PAUSE: Duration = Duration::from_millis(100);

/// A consumer that is to be opened.
#[derive(Clone, Debug)]
#[must_use = "it is opened with `open`"]
pub struct Consume {
    client: Client,
    name: String,
    stream: Option<String>,
    begin: Option<Start>,
    holds_back: bool,
}

/// A reader whose place the log keeps. One program owns it at a time.
///
/// Dropped without [`close`](Self::close), it can be opened by somebody else after ten seconds.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    name: String,
    token: u64,
    reading: Reading,
    wanted: watch::Sender<Wanted>,
    told: watch::Receiver<Told>,
    keeper: JoinHandle<()>,
}

/// How far the program is.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    position: u64,
    number: u64,
    releases: bool,
}

/// What the log knows.
#[derive(Clone, Debug)]
enum Told {
    /// It is so far.
    At(u64),
    /// It was given up.
    Released,
    /// Somebody else has it, or it is gone.
    Lost(ClientError),
}

impl Client {
    /// The consumer of this name.
    pub fn consumer(&self, name: &str) -> Consume {
        Consume { client: self.clone(), name: name.into(), stream: None, begin: None, holds_back: false }
    }

    /// All consumers, in the order of their names.
    pub async fn consumers(&self) -> Result<Vec<ConsumerInfo>, ClientError> {
        let mut all: Vec<ConsumerInfo> = Vec::new();
        loop {
            let from = all.last().map_or_else(String::new, |last| format!("{}\0", last.name));
            let page = self.consume(ConsumeAsk::List { from }).await?;
            let is_last = page.len() < CONSUMERS_TOLD_MAX;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// The consumer of this name, if there is one.
    pub async fn consumer_info(&self, name: &str) -> Result<Option<ConsumerInfo>, ClientError> {
        let page = self.consume(ConsumeAsk::List { from: name.into() }).await?;
        Ok(page.into_iter().next().filter(|consumer| consumer.name == name))
    }

    /// Moves a consumer that nobody owns to another place, back as well.
    pub async fn seek_consumer(&self, name: &str, to: Start) -> Result<(), ClientError> {
        let stream = self.consumer_info(name).await?.and_then(|consumer| consumer.stream);
        let (position, number) = reading::place_of(self, to, stream.as_deref()).await?;
        self.consume(ConsumeAsk::Seek { name: name.into(), position, number }).await.map(drop)
    }

    /// Forgets a consumer that nobody owns.
    pub async fn drop_consumer(&self, name: &str) -> Result<(), ClientError> {
        self.consume(ConsumeAsk::Drop { name: name.into() }).await.map(drop)
    }

    async fn consume(&self, ask: ConsumeAsk) -> Result<Vec<ConsumerInfo>, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let frame = |id: u64, timeout_ms: u32| Request::Ask(Ask::Consume { ask: ask.clone(), timeout_ms }).encode(id);
        match self.request_of(NEEDED, frame, deadline, true).await? {
            Response::Consumers(consumers) => Ok(consumers),
            _ => Err(unexpected("consumers")),
        }
    }
}

impl Consume {
    /// Of a new consumer: only records of this stream.
    pub fn stream(self, stream: &str) -> Self {
        Self { stream: Some(stream.into()), ..self }
    }

    /// Where a consumer begins that is not there yet. Without this it must be there: no place is right for everybody.
    pub fn begin(self, start: Start) -> Self {
        Self { begin: Some(start), ..self }
    }

    /// The policy of the log waits for this consumer, also when it is opened without this later: its records stay until it has done
    /// them, or until there is twice as much as the policy keeps.
    pub fn hold_back(self) -> Self {
        Self { holds_back: true, ..self }
    }

    /// Waits until nobody else owns it, and goes on where that one was.
    pub async fn open(self) -> Result<Consumer, ClientError> {
        self.open_as(false).await
    }

    /// Takes it from its owner, which hears of that with its next call.
    pub async fn take_over(self) -> Result<Consumer, ClientError> {
        self.open_as(true).await
    }

    async fn open_as(self, takes_over: bool) -> Result<Consumer, ClientError> {
        let Self { client, name, stream, mut begin, holds_back } = self;
        let (claim, mut place, mut stands_by) = (random()?, None::<(u64, u64)>, false);
        let mut opened = loop {
            let ask = ConsumeAsk::Open {
                name: name.clone(),
                stream: stream.clone(),
                begin: place.map(|(position, _)| position),
                number: place.map_or(0, |(_, number)| number),
                claim,
                takes_over,
                holds_back,
                who: String::new(),
            };
            match (client.consume(ask).await, begin) {
                // Somebody else owns it.
                (Err(ClientError::Failed(Failure { code: Code::Late, .. })), _) => stands_by = true,
                (Err(error), _) if stands_by && error.is_temporary() => sleep(PAUSE).await,
                (Err(ClientError::Failed(Failure { code: Code::NoSpace, .. })), _) if stands_by => sleep(PAUSE).await,
                // The place is looked up for a new one only: it may be trimmed long since.
                (Err(ClientError::Failed(Failure { code: Code::NotFound, .. })), Some(start)) => {
                    (place, begin) = (Some(reading::place_of(&client, start, stream.as_deref()).await?), None);
                }
                (other, _) => break other?,
            }
        };
        let client = client.of_log(&client.log_id().await?);
        Ok(Consumer::at(client, &opened.pop().ok_or_else(|| unexpected("consumer"))?))
    }
}

fn random() -> Result<u64, ClientError> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes)
        .map_err(|e| ClientError::Invalid { why: format!("this system has no randomness: {e}") })?;
    Ok(u64::from_le_bytes(bytes))
}

/// Tells the log how far the program is, and that it lives.
async fn keep(
    client: Client,
    (consumer, token): (String, u64),
    mut wants: watch::Receiver<Wanted>,
    tells: watch::Sender<Told>,
) {
    loop {
        // The first word is due when there is something to say, or when the lease wants it.
        if let Ok(Err(_)) = timeout(RENEW_EVERY, wants.changed()).await {
            return;
        }
        let Wanted { position, number, releases } = *wants.borrow_and_update();
        let commit = Commit { consumer: consumer.clone(), token, position, number };
        loop {
            match client.consume(ConsumeAsk::Commit { commit: commit.clone(), releases }).await {
                Ok(_) if releases => return drop(tells.send(Told::Released)),
                Ok(_) => {
                    let _ = tells.send(Told::At(position));
                    break;
                }
                Err(error) => match lost_by(error) {
                    lost @ (ClientError::Fenced { .. } | ClientError::Expired { .. }) => {
                        return drop(tells.send(Told::Lost(lost)));
                    }
                    _ if tells.is_closed() => return,
                    _ => sleep(PAUSE).await,
                },
            }
        }
    }
}

/// What a refusal means to an owner.
fn lost_by(error: ClientError) -> ClientError {
    match error {
        ClientError::Failed(Failure { code: Code::Conflict, what, .. }) => {
            ClientError::Fenced { what, effect: Effect::NotApplied }
        }
        ClientError::Failed(Failure { code: Code::NotFound, what, .. }) | ClientError::Conflict { what } => {
            ClientError::Expired { what, effect: Effect::NotApplied }
        }
        other => other,
    }
}

impl Consumer {
    /// As the leader has given it to this program.
    fn at(client: Client, info: &ConsumerInfo) -> Self {
        let (name, token, position) = (info.name.clone(), info.token, info.position);
        let reading = Reading::new(client.clone(), info.stream.clone(), position, info.number);
        let (wanted, wants) = watch::channel(Wanted { position, number: 0, releases: false });
        let (tells, told) = watch::channel(Told::At(position));
        let keeper = tokio::spawn(keep(client.clone(), (name.clone(), token), wants, tells));
        Self { client, name, token, reading, wanted, told, keeper }
    }

    /// Resolves when the consumer belongs to this program no more, and says why.
    pub async fn lost(&self) -> ClientError {
        lost(&mut self.told.clone()).await
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// For systems outside of the log: it is larger than that of whoever owned the consumer before. They refuse whoever shows a lower
    /// one.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The next record. It waits for one as long as it takes, whatever happens to agents and networks.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// [`ClientError::Fenced`]: somebody else owns the consumer. [`ClientError::Expired`]: it was dropped, or the log was restored.
    /// [`ClientError::Trimmed`]: its next record is gone; it goes on only after a [`seek`](Self::seek).
    pub async fn next(&mut self) -> Result<Item, ClientError> {
        match self.next_if_any().await? {
            Some(item) => Ok(item),
            None => std::future::pending().await,
        }
    }

    /// The same, and `None` at the end of a consumer that reads [`until_end`](Self::until_end).
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub async fn next_if_any(&mut self) -> Result<Option<Item>, ClientError> {
        tokio::select! {
            biased;
            lost = lost(&mut self.told) => Err(lost),
            item = self.reading.next() => item.map_err(lost_by),
        }
    }

    /// The same consumer, which reads up to what is the end of the log at this moment.
    ///
    /// # Errors
    /// No agent knows the end in time.
    pub async fn until_end(mut self) -> Result<Self, ClientError> {
        self.reading.stop_at(self.client.barrier().await?);
        Ok(self)
    }

    /// This record and all before it are done. The log learns it within a tenth of a second or so; [`commit`](Self::commit) waits for
    /// that. A program that dies before gets those records again, or its successor does.
    pub fn done(&self, item: &Item) {
        self.wanted.send_modify(|wanted| {
            if item.offset >= wanted.position {
                (wanted.position, wanted.number) = (item.offset + 1, item.stored.seq + 1);
            }
        });
    }

    /// This record and all before it are done, and the log knows it when this returns.
    ///
    /// # Errors
    /// [`ClientError::Fenced`]: somebody else owns the consumer, and gets this record again. [`ClientError::Unknown`]: the cluster
    /// did not serve in time; the consumer goes on trying.
    pub async fn commit(&mut self, item: &Item) -> Result<(), ClientError> {
        self.done(item);
        self.is_told(item.offset + 1).await
    }

    /// The same in one entry with what was made of the record: both stand, or none. So every record has exactly one result, whatever
    /// dies meanwhile.
    ///
    /// # Errors
    /// [`ClientError::Fenced`]: somebody else owns the consumer or the producer. [`ClientError::Unknown`]: the cluster did not serve in
    /// time; repeat the call for the same record, and its results stand once.
    pub async fn commit_with(
        &mut self,
        item: &Item,
        producer: &mut Producer,
        results: &[Record],
    ) -> Result<Appended, ClientError> {
        let (position, number) = (item.offset + 1, item.stored.seq + 1);
        let commit = Commit { consumer: self.name.clone(), token: self.token, position, number };
        let appended = producer.append_and_commit(results, commit).await?;
        self.done(item);
        Ok(appended)
    }

    /// Goes on with another record, back as well; [`token`](Self::token) is another one then.
    ///
    /// # Errors
    /// [`ClientError::Fenced`]: somebody else owns the consumer. If no answer came in time, or the call was given up, open the consumer
    /// again: it may have moved.
    pub async fn seek(&mut self, to: Start) -> Result<(), ClientError> {
        let (position, number) = reading::place_of(&self.client, to, self.reading.stream()).await?;
        let ask = ConsumeAsk::Move { name: self.name.clone(), token: self.token, claim: random()?, position, number };
        let moved = self.client.consume(ask).await.map_err(lost_by)?.pop().ok_or_else(|| unexpected("consumer"))?;
        let until = self.reading.until;
        *self = Self::at(self.client.clone(), &moved);
        self.reading.until = until;
        Ok(())
    }

    /// Tells the log how far it is, and gives it up, so that somebody else can own it at once.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.wanted.send_modify(|wanted| wanted.releases = true);
        self.is_told(u64::MAX).await
    }

    async fn is_told(&mut self, position: u64) -> Result<(), ClientError> {
        let is_so_far = |told: &Told| !matches!(told, Told::At(at) if *at < position);
        let late = |_| ClientError::Unknown { why: "the cluster has not confirmed the position in time".into() };
        let told = timeout(self.client.shared.timeout, self.told.wait_for(is_so_far)).await.map_err(late)?;
        match told.map(|told| told.clone()) {
            Ok(Told::At(_) | Told::Released) => Ok(()),
            Ok(Told::Lost(why)) => Err(why),
            Err(_) => Err(ClientError::Unknown { why: "the runtime of the consumer has ended".into() }),
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

/// Resolves when the consumer is somebody else's.
async fn lost(told: &mut watch::Receiver<Told>) -> ClientError {
    let lost = told.wait_for(|told| matches!(told, Told::Lost(_))).await.map(|told| told.clone());
    match lost {
        Ok(Told::Lost(why)) => why,
        _ => std::future::pending().await,
    }
}
