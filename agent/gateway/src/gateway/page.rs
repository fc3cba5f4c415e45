//! Collects one page of records.

use super::cursor::Cursor;
use super::problem::{Problem, ProblemCode};
use super::query::DurationParam;
use super::quota::{Permit, Quota};
use super::reader::Reader;
use super::reserved::Counted;
use super::response::JSON;
use super::selection::{Located, Selection};
use crate::json::record::{RecordObject, Values};
use axum::Extension;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quorate_client::client::{Client, ClientError};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

const RECORDS_DEFAULT: u32 = 100;
const RECORDS_MAX: u32 = 10_000;
/// A page takes no further record once it has this size.
const BYTES_MAX: usize = 4 << 20;
/// A page takes no further record once it has been searched for this long.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The step in which a page reserves memory.
const RESERVATION_BYTES: usize = 64 << 10;

/// A page of records.
#[cfg(test)]
#[derive(utoipa::ToSchema)]
#[expect(dead_code, reason = "a page is written record by record, and this only describes it")]
pub(super) struct PageObject<'a> {
    v: u32,
    records: Vec<PageRecord<'a>>,
    /// Continues after this page.
    cursor: String,
    /// Whether the page has reached the end. A short or empty page alone does not mean that.
    at_end: bool,
}

/// A record of a page.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct PageRecord<'a> {
    #[serde(flatten)]
    record: RecordObject<'a>,
    /// In a consumer's page: the cursor after this record.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    cursor: Option<String>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct PageParams {
    /// The maximum number of records.
    #[cfg_attr(test, param(minimum = 1, maximum = 10_000, default = 100))]
    limit: Option<u32>,
    /// How long to wait for a record if there is none: at most 60s, and for a consumer half of its lease.
    #[cfg_attr(test, param(inline))]
    wait: Option<DurationParam>,
}

/// A page while it is collected.
pub(super) struct Page<'a> {
    quota: &'a Quota,
    timeout: Duration,
    wait: Duration,
    values: Values,
    /// Whether the page is for a consumer. Each record then has the cursor after it.
    pub(super) is_for_consumer: bool,
    /// The number of records that may still be added.
    remaining: u32,
    records: u32,
    json: ReservedBytes,
    _reader: Permit,
}

/// Bytes that count against their caller's quota until they are sent.
struct ReservedBytes {
    bytes: Vec<u8>,
    reserved: usize,
    permits: Vec<Permit>,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl PageParams {
    /// Starts an empty page, which counts as one of the caller's readers.
    pub(super) fn start<'a>(
        &self,
        (quota, timeout): (&'a Quota, Duration),
        wait_max: Duration,
        values: Option<Values>,
    ) -> Result<Page<'a>, Problem> {
        let remaining = self.limit.unwrap_or(RECORDS_DEFAULT);
        if !(1..=RECORDS_MAX).contains(&remaining) {
            return Err(Problem::usage("limit is out of range", format!("use 1 to {RECORDS_MAX}")));
        }
        let (wait, values) = (DurationParam::wait(self.wait, wait_max)?, values.unwrap_or_default());
        let json = ReservedBytes { bytes: br#"{"v":1,"records":["#.to_vec(), reserved: 0, permits: Vec::new() };
        Ok(Page {
            quota,
            timeout,
            wait,
            values,
            is_for_consumer: false,
            remaining,
            records: 0,
            json,
            _reader: quota.reader()?,
        })
    }
}

impl Page<'_> {
    /// Reads the records, and returns the response.
    pub(super) async fn read(mut self, located: Located) -> Result<Response, Problem> {
        let Located { selection, mut cursor, mut ends } = located;
        let waits_until = Instant::now() + self.wait;
        let is_complete = |cursor: &Cursor| cursor.positions.iter().all(|at| at.until.is_some_and(|it| at.next >= it));
        ends.iter_mut().zip(&cursor.positions).for_each(|(end, at)| *end = (*end).min(at.until.unwrap_or(u64::MAX)));
        let was_complete = is_complete(&cursor);
        let mut at_end = self.search(&selection, &mut cursor, &ends).await?;
        // Compaction may have replaced some of the records by ones beyond those ends.
        if at_end && !is_complete(&cursor) {
            at_end = cursor.positions.iter().zip(selection.bases().await?).all(|(at, base)| at.next >= base.boundary);
        }
        if is_complete(&cursor) && !was_complete {
            check_range_end(&selection, &cursor).await?;
        }
        if at_end && self.records == 0 && !self.wait.is_zero() && !is_complete(&cursor) {
            let mut reader = Reader::start(&selection, cursor, None);
            while self.records == 0 && timeout_at(waits_until, reader.fill()).await.unwrap_or(Ok(false))? {
                self.add_ready(&mut reader).await?;
            }
            cursor = reader.cursor().clone();
            at_end = self.records == 0 || is_complete(&cursor);
        }
        self.json.bytes.extend(format!("],\"cursor\":\"{cursor}\",\"at_end\":{at_end}}}\n").bytes());
        Ok(([(header::CONTENT_TYPE, JSON)], Extension(Counted), Bytes::from_owner(self.json)).into_response())
    }

    /// Adds the records before `ends`, and returns whether it has reached them.
    async fn search(&mut self, selection: &Selection, cursor: &mut Cursor, ends: &[u64]) -> Result<bool, Problem> {
        let busy = |_| Problem::busy("too many pages are being read", "send fewer requests at a time");
        let _search = timeout(self.timeout, self.quota.searches.wait_for(1)).await.map_err(busy)?;
        let (started, start) = (Instant::now(), cursor.clone());
        let mut is_dense = selection.is_all() && !selection.logs.iter().any(Client::is_compacted);
        loop {
            let unread = || cursor.positions.iter().zip(ends).filter(|(at, end)| at.next < **end);
            if unread().count() == 0 || self.remaining == 0 {
                return Ok(unread().count() == 0);
            }
            // Without a filter, read only what fits, and equally much from each shard.
            let share = if is_dense { (u64::from(self.remaining) / unread().count() as u64).max(1) } else { u64::MAX };
            let bounds = cursor.positions.iter().zip(ends).map(|(at, end)| at.next.saturating_add(share).min(*end));
            let mut reader = Reader::start(selection, cursor.clone(), Some(&bounds.collect::<Vec<_>>()));
            let before = self.records;
            while self.remaining > 0 {
                let has_moved = *reader.cursor() != start;
                let deadline = started + if has_moved { SEARCH_TIME } else { self.timeout };
                match timeout_at(deadline, reader.fill()).await {
                    Ok(Ok(true)) if Instant::now() < deadline || !has_moved => self.add_ready(&mut reader).await?,
                    Ok(Ok(false)) => break,
                    Ok(Err(problem)) if self.records == 0 => return Err(problem),
                    Err(_) if !has_moved => {
                        let hint = "retry later, or use another agent";
                        return Err(Problem::new(ProblemCode::NoQuorum, "no record was read in time", hint));
                    }
                    // The next request meets the problem again.
                    _ => self.remaining = 0,
                }
            }
            // A stream's policy hides records.
            is_dense &= self.records > before;
            *cursor = reader.cursor().clone();
        }
    }

    /// Adds the records that have arrived. Ends the page early if the caller has no memory left.
    async fn add_ready(&mut self, reader: &mut Reader) -> Result<(), Problem> {
        while let Some(item) = reader.peek().filter(|_| self.remaining > 0) {
            if self.is_for_consumer && reader.cursor().stream.is_none() && item.is_dead_letter() {
                reader.take();
                continue;
            }
            let ReservedBytes { bytes, reserved, permits } = &mut self.json;
            let before = bytes.len();
            bytes.extend((self.records > 0).then_some(b','));
            let cursor = self.is_for_consumer.then(|| reader.cursor_after_next()).flatten().map(|it| it.to_string());
            let record = PageRecord { record: RecordObject::new(item, self.values), cursor };
            let written = serde_json::to_writer(&mut *bytes, &record);
            written.map_err(|error| Problem::new(ProblemCode::Error, error.to_string(), "report this as a bug"))?;
            if bytes.len() > *reserved {
                let more = (bytes.len() - *reserved).next_multiple_of(RESERVATION_BYTES);
                let permit = match self.records {
                    0 => Some(self.quota.pages.acquire(more, self.timeout).await?),
                    _ => self.quota.pages.try_acquire(more),
                };
                let Some(permit) = permit else {
                    bytes.truncate(before);
                    self.remaining = 0;
                    break;
                };
                *reserved += more;
                permits.push(permit);
            }
            self.records += 1;
            self.remaining = if bytes.len() < BYTES_MAX { self.remaining - 1 } else { 0 };
            reader.take();
        }
        Ok(())
    }
}

/// Fails if compaction has passed the end of a range while it was read, as a native tail does.
async fn check_range_end(selection: &Selection, cursor: &Cursor) -> Result<(), Problem> {
    for (at, base) in cursor.positions.iter().zip(selection.bases().await?) {
        let checked = at.until.map_or(Ok(()), |until| base.check_end(at.range_boundary.unwrap_or(0), until));
        checked.map_err(|failure| Problem::of_read(ClientError::Failed(failure)))?;
    }
    Ok(())
}
