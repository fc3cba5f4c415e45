//! Refuses a file before any append, if it exceeds a team's rights or shares, or has a wrong or missing key.

use super::{
    destination::Destination, file::CheckedFile, file::blocking, kafka_keys::KafkaKeys, route::Route, source::Selection,
};
use crate::output::{CliError, Exit, Outcome};
use quorate_protocol::{access::Resource, streams::StreamsRequest, topics::shard_index};

pub(super) async fn check(
    to: &Destination,
    file: &CheckedFile,
    of: Selection,
    by: Route,
    kafka_keys: KafkaKeys,
) -> Result<(), CliError> {
    let refusal = |exit, what: String| CliError::new(exit, what, "nothing was appended").outcome(Outcome::NotApplied);
    let mut shares = to.each(async |_, log| log.allowances(Resource::Stream, "").await).await?;
    let slot = if let Destination::Log(log) = to { log.position_in_topic() } else { None };
    let is_foreign = move |key: &str| slot.is_some_and(|(index, count)| shard_index(key.as_bytes(), count) != index);
    let needs_keys = to.logs()[0].is_compacted();
    let share_of = |stream: &str| shares[0].iter().position(|share| share.covers(stream));
    if let Some(stream) = file.streams.iter().find(|stream| of.includes(stream) && share_of(stream).is_none()) {
        return Err(refusal(Exit::NotAuthorised, format!("your team may not write the stream {stream}")));
    } else if slot.is_none()
        && !needs_keys
        && !(kafka_keys.must_stay && (file.has_kafka_keys || kafka_keys.are_in_topic))
        && shares.iter().flatten().all(|share| share.free >= file.streams.len() as i64)
    {
        return Ok(());
    }
    let (mut source, mut written, mut number) = (file.pass()?, std::collections::BTreeSet::new(), 0);
    let pass = blocking(move || {
        while let Some(line) = source.next_of(&of)? {
            if !line.record.key.is_empty() && is_foreign(&line.record.key) {
                let what = format!("line {} has a key of another shard; give --topic without --shard", source.number());
                return Err(refusal(Exit::Error, what));
            }
            if needs_keys && line.record.effective_key().is_none() {
                return Err(refusal(
                    Exit::Error,
                    format!("line {} has no key, but the topic is compacted", source.number()),
                ));
            }
            number += 1;
            let index = by.index(&line, number);
            let unchanged =
                |error: CliError| CliError { hint: format!("nothing was appended; {}", error.hint), ..error };
            kafka_keys.check(&line, source.number(), by, index).map_err(unchanged)?;
            written.insert((index, line.record.stream));
        }
        Ok(written)
    });
    let mut new = pass.await?;
    for (index, log) in to.logs().iter().map(|log| log.read_your_writes()).enumerate() {
        let mut request = StreamsRequest::default();
        while let page @ [.., last] = &log.streams(&request).await.map_err(crate::find::idempotent_error)?[..] {
            page.iter().for_each(|stream| _ = new.remove(&(index, stream.name.clone())));
            request.after.clone_from(&last.name);
        }
    }
    for (index, stream) in new {
        let Some(share) = shares[index].iter_mut().find(|share| share.covers(&stream)) else { continue };
        share.free -= 1;
        if share.free < 0 {
            return Err(refusal(Exit::Refused, format!("the stream {stream} exceeds your team's share of streams")));
        }
    }
    Ok(())
}
