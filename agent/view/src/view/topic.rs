//! The [`TopicView`] handle, which runs a view once for each shard of a topic, on the same tables.

use super::cursor::Position;
use super::database::{Purpose, Scope};
use super::definition::{Definition, Retries};
use super::error::ViewError;
use super::follow::{Until, first_position, follow};
use super::progress::Progress;
use super::replay::replay;
use super::report::TopicComparison;
use super::resume::resume;
use super::shared::share;
use super::sources::{Source, Sources};
use quorate_client::client::new_nonce;
use quorate_client::mutex::lock;
use quorate_protocol::limits::check_readable_stream;
use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Tables in a database that are derived from all shards of a topic. Created by
/// [`View::of_topic`](super::View::of_topic). Cloning is cheap.
///
/// Each shard has its own position, consumer and pin, and a batch has records of one shard. The records of a shard, and
/// therefore of a key, are applied in order; there is no order between shards. An unavailable shard does not delay the
/// others. Positions are given by shard number.
///
/// ```no_run
/// # mod quorate { pub use {quorate_client::client, quorate_protocol::record, quorate_view::view}; }
/// # #[cfg(feature = "sqlite")]
/// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::record::Record;
/// use quorate::view::{Sqlite, View};
///
/// let view = View::new(&client, "orders", Sqlite::new("shop.db"))?.pin().of_topic("orders");
/// let running = view.clone();
/// tokio::spawn(async move { running.run().await });
///
/// let order = Record { key: "alice".into(), ..Record::of("2 apples") };
/// let written = client.topic("orders").await?.append(&[order]).await?;
/// view.wait_for(written.shard, written.appended.first).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct TopicView {
    definition: Definition,
    topic: String,
    /// The topic's shards as of the last lookup.
    known: Arc<Mutex<Option<Arc<Shards>>>>,
}

struct Shards {
    /// Their definitions share the connections to the database.
    sources: Sources,
    /// One for each source.
    progress: Vec<Progress>,
}

impl std::fmt::Debug for TopicView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TopicView").field("name", &self.definition.name).field("topic", &self.topic).finish()
    }
}

impl TopicView {
    pub(super) fn new(definition: Definition, topic: &str) -> Self {
        let definition = Definition { database: definition.database.0.for_scope(Scope::Topic), ..definition };
        Self { definition, topic: topic.into(), known: Arc::default() }
    }

    /// Like [`View::run`](super::View::run). A permanent error in one shard stops all.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The current transaction is either committed with its position or rolled back, and
    /// the consumers are released in the background.
    pub async fn run(&self) -> Result<(), ViewError> {
        self.run_until(pending()).await
    }

    /// Like [`View::run_until`](super::View::run_until).
    ///
    /// # Cancel safety
    /// See [`run`](Self::run).
    pub async fn run_until(&self, stop: impl Future<Output = ()>) -> Result<(), ViewError> {
        self.follow(false, stop).await.map(drop)
    }

    /// Like [`View::catch_up`](super::View::catch_up). If a shard is unavailable, it fails after the others have caught
    /// up.
    ///
    /// # Cancel safety
    /// See [`run`](Self::run).
    pub async fn catch_up(&self) -> Result<BTreeMap<u32, Position>, ViewError> {
        Ok(self.follow(true, pending()).await?.unwrap_or_default())
    }

    /// Returns the positions that are committed in the database. The result is empty if the view does not exist.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn positions(&self) -> Result<BTreeMap<u32, Position>, ViewError> {
        let cursors = self.definition.connect().await?.cursors().await?;
        Ok(cursors.iter().filter_map(|cursor| Some((cursor.shard?, cursor.position))).collect())
    }

    /// Waits until the record at `offset` in the shard with the number `shard` is applied, by any process. It has no
    /// timeout, and does not depend on the other shards.
    ///
    /// # Errors
    /// Fails with [`ViewError::Invalid`] if the shard does not belong to the topic.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for(&self, shard: u32, offset: u64) -> Result<Position, ViewError> {
        let known = lock(&self.known).clone();
        // The topic may have been replaced since the last lookup.
        if let Some(known) = known
            && let Ok(position) = self.wait_in(&known, shard, offset).await
        {
            return Ok(position);
        }
        self.wait_in(&*self.look_up().await?, shard, offset).await
    }

    /// Like [`View::check`](super::View::check). It replays one shard after the other, so tables that depend on the
    /// order between shards differ. All shards must be available.
    ///
    /// # Cancel safety
    /// This method is cancel safe. In PostgreSQL, the temporary tables remain until the next check or rebuild.
    pub async fn check(&self) -> Result<TopicComparison, ViewError> {
        self.replay(false, pending()).await?.ok_or(ViewError::NotFound)
    }

    /// Like [`View::rebuild`](super::View::rebuild). All shards must be available.
    ///
    /// # Cancel safety
    /// If the future is dropped, the view has either all of its old tables or all of the new ones.
    pub async fn rebuild(&self) -> Result<BTreeMap<u32, Position>, ViewError> {
        Ok(self.replay(true, pending()).await?.ok_or(ViewError::NotFound)?.positions)
    }

    /// Like [`View::resume`](super::View::resume), for each shard that has another log. `common_ends` has the offsets
    /// that you state, by shard number. Either all shards resume, or none.
    ///
    /// # Cancel safety
    /// If the future is dropped, the view belongs to the old logs or the new ones. It is safe to repeat the call.
    pub async fn resume(&self, common_ends: &BTreeMap<u32, u64>) -> Result<BTreeMap<u32, Position>, ViewError> {
        let sources = &self.look_up().await?.sources;
        common_ends.keys().try_for_each(|shard| self.index_of(sources, *shard).map(drop))?;
        let positions = resume(&self.definition, sources, |shard| common_ends.get(&shard).copied()).await?;
        Ok(sources.logs.iter().filter_map(|log| log.definition.shard).zip(positions).collect())
    }

    /// Runs the view until `stop` resolves, or to each shard's current end. Returns `None` if `stop` resolved before the
    /// position in every shard was known.
    #[doc(hidden)]
    pub async fn follow(
        &self,
        is_until_end: bool,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<BTreeMap<u32, Position>>, ViewError> {
        let (until, mut stop) = (if is_until_end { Until::End } else { Until::Stopped }, pin!(stop));
        let (shards, build) = tokio::select! {
            started = Box::pin(self.start(until)) => started?,
            () = &mut stop => return Ok(None),
        };
        let (stopping, mut tasks) = (watch::Sender::new(false), JoinSet::new());
        for index in 0..shards.progress.len() {
            let (shards, mut stopping) = (Arc::clone(&shards), stopping.subscribe());
            tasks.spawn(async move {
                let definition = Definition { build: Some(build), ..shards.sources.logs[index].definition.clone() };
                let stop = async move { drop(stopping.changed().await) };
                let result = Box::pin(follow(&definition, &shards.progress[index], until, stop)).await;
                (definition.client.shard_number(), result)
            });
        }
        let (mut positions, mut failure) = (BTreeMap::new(), None::<ViewError>);
        loop {
            let joined = tokio::select! {
                joined = tasks.join_next() => joined,
                () = &mut stop, if !*stopping.borrow() => {
                    stopping.send_replace(true);
                    continue;
                }
            };
            match joined {
                None => break,
                Some(Ok((shard, Ok(position)))) => positions.extend(position.map(|position| (shard, position))),
                Some(Ok((shard, Err(error)))) => {
                    if !error.is_temporary() {
                        stopping.send_replace(true);
                    }
                    let earlier = failure.filter(|earlier| !earlier.is_temporary() || error.is_temporary());
                    failure = earlier.or(Some(error.in_shard(Some(shard))));
                }
                Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime is shutting down.
                Some(Err(_)) => {}
            }
        }
        failure.map_or(Ok((positions.len() == shards.progress.len()).then_some(positions)), Err)
    }

    /// Rebuilds or checks the view. Returns `None` only if `stop` resolves first.
    #[doc(hidden)]
    pub async fn replay(
        &self,
        is_rebuild: bool,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<TopicComparison>, ViewError> {
        let purpose = if is_rebuild { Purpose::Rebuild } else { Purpose::Check };
        let mut numbers = Vec::new();
        let sources = async {
            let topic = self.definition.client.topic(&self.topic).await?;
            numbers.extend(topic.shards().iter().map(|shard| shard.shard_number()));
            Ok(Sources::of_topic(&self.definition, &topic))
        };
        let Some(replayed) = Box::pin(replay(&self.definition, sources, purpose, stop)).await? else { return Ok(None) };
        Ok(Some(TopicComparison {
            positions: numbers.into_iter().zip(replayed.positions).collect(),
            tables: replayed.tables,
        }))
    }

    /// Looks the topic up. Returns the known shards if they are still the same, because waiters watch their progress.
    async fn look_up(&self) -> Result<Arc<Shards>, ViewError> {
        let topic = self.definition.client.topic(&self.topic).await?;
        let database = share(self.definition.database.clone(), &self.definition.name);
        let definition = Definition { database, tail_group: Some(new_nonce()?), ..self.definition.clone() };
        let mut known = lock(&self.known);
        known.take_if(|known| !known.sources.logs.iter().map(|source| &source.log_id).eq(&topic.log_ids()));
        let new = || {
            let progress = topic.shards().iter().map(|_| Progress::default()).collect();
            Arc::new(Shards { sources: Sources::of_topic(&definition, &topic), progress })
        };
        Ok(Arc::clone(known.get_or_insert_with(new)))
    }

    fn index_of(&self, sources: &Sources, shard: u32) -> Result<usize, ViewError> {
        let index = sources.logs.iter().position(|log| log.definition.shard == Some(shard));
        index.ok_or_else(|| ViewError::invalid(format!("shard {shard} does not belong to the topic {}", self.topic)))
    }

    async fn wait_in(&self, shards: &Shards, shard: u32, offset: u64) -> Result<Position, ViewError> {
        let index = self.index_of(&shards.sources, shard)?;
        let (Source { definition, .. }, progress) = (&shards.sources.logs[index], &shards.progress[index]);
        let log_id = definition.client.log_id().await?;
        // Cursors that were made for another topic have no row for this shard, so the wait would never end.
        if !progress.is_known()
            && let Ok(stored) = definition.connect().await?.cursors().await
        {
            shards.sources.positions(&stored)?;
        }
        progress.wait(definition, &log_id, |position| position.offset > offset).await
    }

    /// Finds the shards, and creates or verifies the view. Also returns its build.
    async fn start(&self, until: Until) -> Result<(Arc<Shards>, u64), ViewError> {
        self.definition.stream.as_deref().map_or(Ok(()), check_readable_stream)?;
        let (mut retries, mut has_connected) = (Retries::default(), false);
        loop {
            match self.try_start(&mut has_connected).await {
                Err(error) if until == Until::Stopped => retries.after(error, &self.definition).await?,
                // Processes that create the view at the same time conflict in the database.
                Err(error @ ViewError::Unavailable { .. }) if has_connected => {
                    retries.after(error, &self.definition).await?;
                }
                result => return result,
            }
        }
    }

    async fn try_start(&self, has_connected: &mut bool) -> Result<(Arc<Shards>, u64), ViewError> {
        let shards = self.look_up().await?;
        let mut live = self.definition.connect().await?;
        *has_connected = true;
        if live.cursor(None).await?.is_none() {
            let cursors = shards.sources.new_cursors(&first_positions(&shards.sources).await?)?;
            self.definition.create(&mut *live, cursors).await?;
        }
        let stored = live.cursors().await?;
        shards.sources.positions(&stored)?;
        let own = stored.iter().find(|cursor| cursor.shard.is_none()).ok_or(ViewError::Rebuilt)?;
        Ok((shards, own.build))
    }
}

/// Returns the position at which a new view begins in each shard. An unavailable shard begins at offset 0, so that the
/// view notices later if it was trimmed.
async fn first_positions(sources: &Sources) -> Result<Vec<Position>, ViewError> {
    let mut requests = JoinSet::new();
    for (index, source) in sources.logs.iter().enumerate() {
        let definition = source.definition.clone();
        requests.spawn(async move { (index, first_position(&definition).await) });
    }
    let mut positions = vec![Position::default(); sources.logs.len()];
    for (index, result) in requests.join_all().await {
        match result {
            Ok(position) => positions[index] = position,
            Err(error) if error.is_temporary() => {}
            Err(error) => return Err(error.in_shard(sources.logs[index].definition.shard)),
        }
    }
    Ok(positions)
}
