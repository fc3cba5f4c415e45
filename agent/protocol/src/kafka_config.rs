//! The settings that Kafka clients have set for one topic or stream, in the form in which they wrote them.
//!
//! Deployment tools compare the described settings with their own text, and repeat a change until both are equal. The
//! text is therefore stored even if a retention policy holds the value that takes effect, or if it has no effect at all.

use crate::api::failure::{Code, Failure, not_applied};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name of the limit on the size of a batch.
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
/// The maximum length of a setting's name, and of its value.
pub const TEXT_BYTES_MAX: usize = 64;
/// The maximum number of settings of one topic. The Kafka port accepts about half as many.
const SETTINGS_MAX: usize = 32;

/// The new value of each changed setting. `None` removes the setting.
pub type ConfigChanges = BTreeMap<String, Option<String>>;

/// The values of the settings, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KafkaConfig(BTreeMap<String, String>);

impl KafkaConfig {
    /// Returns the value of the setting `name`, if a client has set it.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns whether no setting is stored.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the total length of the names and the values.
    pub fn text_bytes(&self) -> usize {
        self.0.iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    /// Returns the value of [`MAX_MESSAGE_BYTES`].
    pub fn batch_bytes_max(&self) -> Option<u32> {
        self.get(MAX_MESSAGE_BYTES)?.parse().ok()
    }

    /// Returns these settings with `changes`.
    ///
    /// # Errors
    /// Fails if the result has too many settings, or too long a text.
    pub fn with(&self, changes: &ConfigChanges) -> Result<Self, Failure> {
        let mut changed = self.0.clone();
        for (name, value) in changes {
            match value {
                Some(value) => changed.insert(name.clone(), value.clone()),
                None => changed.remove(name),
            };
        }
        let is_too_long = |(name, value): (&String, &String)| name.len().max(value.len()) > TEXT_BYTES_MAX;
        if changed.len() > SETTINGS_MAX || changed.iter().any(is_too_long) {
            let what = format!("a topic may have {SETTINGS_MAX} settings of up to {TEXT_BYTES_MAX} bytes");
            return Err(not_applied(Code::Invalid, what, "remove some, or shorten them"));
        }
        Ok(Self(changed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting(name: &str, value: Option<&str>) -> ConfigChanges {
        [(name.into(), value.map(Into::into))].into()
    }

    #[test]
    fn changes_leave_other_settings_and_are_bounded() {
        let limited = KafkaConfig::default().with(&setting(MAX_MESSAGE_BYTES, Some("1000"))).unwrap();
        let both = limited.with(&setting("segment.ms", Some("5"))).unwrap();
        assert_eq!((both.batch_bytes_max(), both.get("segment.ms")), (Some(1000), Some("5")));
        assert_eq!(both.with(&setting("segment.ms", None)), Ok(limited));
        assert!(both.with(&setting("segment.ms", Some(&"1".repeat(TEXT_BYTES_MAX + 1)))).is_err());
        assert!(both.with(&(0..SETTINGS_MAX).map(|n| (n.to_string(), Some(String::new()))).collect()).is_err());
    }
}
