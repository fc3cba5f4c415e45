//! Refuses a file before its first record is appended, if it exceeds the rights or the shares of the caller's team.

use super::{destination::Destination, file::CheckedFile, file::blocking, source::Selection};
use crate::output::{CliError, Exit, Outcome};
use quorate_client::client::InputRoute;
use quorate_protocol::{access::Resource, streams::StreamsRequest};

pub(super) async fn check(to: &Destination, file: &CheckedFile, of: Selection, by: InputRoute) -> Result<(), CliError> {
    let refuse = |exit, what| Err(CliError::new(exit, what, "nothing was appended").outcome(Outcome::NotApplied));
    let mut shares = to.each(async |_, log| log.allowances(Resource::Stream, "").await).await?;
    let share_of = |stream: &str| shares[0].iter().position(|share| share.covers(stream));
    if let Some(stream) = file.streams.iter().find(|stream| of.includes(stream) && share_of(stream).is_none()) {
        return refuse(Exit::NotAuthorised, format!("your team may not write the stream {stream}"));
    } else if shares.iter().flatten().all(|share| share.free >= file.streams.len() as i64) {
        return Ok(());
    }
    let (mut source, mut written, mut number) = (file.pass()?, std::collections::BTreeSet::new(), 0);
    let pass = blocking(move || {
        while let Some(line) = source.next_of(&of)? {
            number += 1;
            written.insert((by.index(&line.record, number), line.record.stream));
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
            return refuse(Exit::Refused, format!("the stream {stream} would exceed your team's share of streams"));
        }
    }
    Ok(())
}
