//! Lists keys as they were at one moment, although that takes several requests.
//!
//! Each page is a snapshot of its own keys. The changes between the first and the last page are therefore read from the
//! log, and applied to the list.

use super::builders::ListBuilder;
use super::listing::Watched;
use crate::client::error::ClientError;
use quorate_protocol::api::Start;
use quorate_protocol::kv::{ChangeKind, KeyValue, PAGE_KEYS_MAX, Page};
use quorate_protocol::record::kv_codec::Ttl;
use std::collections::BTreeMap;
use std::ops::Bound;

impl ListBuilder<'_> {
    /// Reads up to `keys_max` keys as one page. It ends early once they exceed `bytes_max` bytes.
    #[doc(hidden)]
    pub async fn snapshot(self, keys_max: usize, bytes_max: usize) -> Result<Page, ClientError> {
        let limit = |listed: usize| (keys_max - listed).min(PAGE_KEYS_MAX as usize) as u32;
        let size = |page: &Page| page.keys.iter().map(|it| it.key.len() + it.value.len()).sum::<usize>();
        let mut all = self.clone().limit(limit(0)).page().await?;
        let (start, mut bytes) = (all.next_revision, size(&all));
        while let Some(last) = all.keys.last().filter(|_| all.more && all.keys.len() < keys_max && bytes <= bytes_max) {
            let request = self.clone().after(&last.key).not_before(all.next_revision).limit(limit(all.keys.len()));
            let mut page = request.page().await?;
            bytes += size(&page);
            all.keys.append(&mut page.keys);
            (all.more, all.next_revision) = (page.more, page.next_revision);
        }
        if all.next_revision > start {
            self.catch_up(&mut all, start).await?;
            all.more |= all.keys.len() > keys_max;
            all.keys.truncate(keys_max);
        }
        Ok(all)
    }

    /// Applies the changes from the revision `start` on to the keys in the range that `page` covers.
    async fn catch_up(&self, page: &mut Page, start: u64) -> Result<(), ClientError> {
        let last = page.keys.last().filter(|_| page.more).map(|last| last.key.clone());
        let is_covered = |key: &String| self.after.as_ref() < Some(key) && last.as_ref().is_none_or(|last| key <= last);
        let mut keys: BTreeMap<String, KeyValue> = page.keys.drain(..).map(|it| (it.key.clone(), it)).collect();
        let watched = Watched::new(self.client.clone(), self.store.into(), self.prefix.clone(), None);
        let mut tail = watched.tail(Start::Offset(start), Some(page.next_revision));
        while let Some(item) = tail.next().await.transpose()? {
            let ttl = Ttl::duration_of(&item.stored.record);
            let Some(change) = watched.change_of(item, &tail) else { continue };
            let (key, revision) = (change.key, change.revision);
            match change.kind {
                ChangeKind::Put if is_covered(&key) => {
                    let value = if self.keys_only { Default::default() } else { change.value };
                    keys.insert(key.clone(), KeyValue { key, value, revision, ttl });
                }
                ChangeKind::DeletePrefix => {
                    let from_prefix = keys.range::<str, _>((Bound::Included(&*key), Bound::Unbounded));
                    let deleted: Vec<_> =
                        from_prefix.map_while(|(it, _)| it.starts_with(&key).then(|| it.clone())).collect();
                    deleted.iter().for_each(|it| drop(keys.remove(it)));
                }
                _ => drop(keys.remove(&key)),
            }
        }
        page.keys = keys.into_values().collect();
        Ok(())
    }
}
