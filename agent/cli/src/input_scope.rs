//! Chooses the scope of the producers under which `append - --id` and `import` store their progress.
//!
//! Commands that borrow an agent's certificate share one scope, so that an input can be resumed on any machine. An input
//! that was begun below feature level 14 is in the scope of its agent, and continues there.

use super::find::idempotent_error;
use super::output::CliError;
use super::shards::{in_shard, join_all};
use quorate_client::client::{Client, ClientError, ProducerScope};
use quorate_protocol::api::LevelProtocol;
use quorate_protocol::levels::LEVEL_SHARED_IDS;

/// Finds the producers of one input in the logs that it goes to.
pub(crate) struct InputScope<'a> {
    logs: &'a [Client],
    /// The scope of the input's new producers.
    default: ProducerScope,
}

impl<'a> InputScope<'a> {
    pub(crate) async fn new(logs: &'a [Client]) -> Result<Self, CliError> {
        let level = logs[0].query_machine::<LevelProtocol>(&()).await.map_err(|error| in_log(logs, 0, error))?;
        Ok(Self { logs, default: if level >= LEVEL_SHARED_IDS { ProducerScope::Shared } else { ProducerScope::Own } })
    }

    /// Returns the scope of the only producer of an input.
    pub(crate) async fn of_single(logs: &'a [Client], name: &str) -> Result<ProducerScope, CliError> {
        Self::new(logs).await?.of(name, &vec![0; logs.len()]).await
    }

    /// Returns the scope in which to open the producer `name`. `tokens` has the newest fencing token from each log.
    pub(crate) async fn of(&mut self, name: &str, tokens: &[u64]) -> Result<ProducerScope, CliError> {
        Ok(self.locate(&[name.into()], tokens).await?[0].unwrap_or(self.default))
    }

    /// Returns the scope of each named producer that any log has.
    pub(crate) async fn locate(
        &mut self,
        names: &[String],
        tokens: &[u64],
    ) -> Result<Vec<Option<ProducerScope>>, CliError> {
        let exist = async |scope| {
            let look_up =
                async |(log, token): (&Client, &u64)| log.in_scope(scope).look_up_producers(names, *token).await;
            let mut found = vec![false; names.len()];
            for (index, states) in join_all(self.logs.iter().zip(tokens).map(look_up)).await.into_iter().enumerate() {
                let states = states.map_err(|error| in_log(self.logs, index, error))?;
                found.iter_mut().zip(states).for_each(|(found, state)| *found |= state.is_some());
            }
            Ok::<_, CliError>(found)
        };
        let (own, shared) = tokio::try_join!(exist(ProducerScope::Own), exist(ProducerScope::Shared))?;
        // Other machines must see all producers of an input or none, because a part of them looks like another input.
        if own.contains(&true) {
            self.default = ProducerScope::Own;
        }
        let scope =
            |(own, shared): (bool, bool)| own.then_some(ProducerScope::Own).or(shared.then_some(ProducerScope::Shared));
        Ok(own.into_iter().zip(shared).map(scope).collect())
    }
}

/// Converts an error of the log at `index`, and names its shard if there are several.
fn in_log(logs: &[Client], index: usize, error: ClientError) -> CliError {
    let error = idempotent_error(error);
    if logs.len() > 1 { in_shard(logs[index].shard_number(), error) } else { error }
}
