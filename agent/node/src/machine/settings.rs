//! The autopilot settings and their defaults. They are replicated, so all agents use the same values.
//!
//! This module only stores and parses them. The leader's autopilot acts on them.
//!
//! | key | default | bounds | why |
//! |---|---|---|---|
//! | `replace_after` | 10 m | 1 s to 30 d | outlasts a reboot, an update or a cable swap; longer values prolong reduced fault tolerance |
//! | `replace_urgent_after` | 2 m | 1 s to 30 d | outlasts a restart; applies if one more failure would stop the main log |
//! | `stabilization` | 10 s | 0 s to 1 h | how long a learner must be stable before promotion; doubles per failure, up to 16 times |
//! | `remove_after` | off | off, or 1 m to 365 d | a dead voter without a replacement stays, because each removal lowers the quorum |
//! | `voters_min` | 3 | 1 to 7 | removal never leaves fewer voters |
//! | `zone_tag` | `zone` | a tag key, or empty for none | the tag that holds an agent's zone |
//! | `flaps_max` | 3 | 1 to 16 | an agent with this many failures within `flap_window` is not promoted |
//! | `flap_window` | 10 m | 10 s to 1 d | |
//! | `upgrade` | on | on, off | learners with a newer version replace voters with an older one |

use quorate_protocol::duration;
use quorate_protocol::limits;
use quorate_protocol::spelling::nearest;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The autopilot settings of feature level 2. Released programs construct and decode this struct, so it gains no field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// How long a voter must be dead before a standby learner replaces it, in milliseconds.
    pub replace_after_ms: u64,
    /// How long a standby learner must be stable before it is promoted to voter, in milliseconds.
    pub stabilization_ms: u64,
    /// How long a voter must be dead before it is removed without a replacement, in milliseconds; 0 for never.
    pub remove_after_ms: u64,
    /// The minimum number of voters that must remain after a removal without replacement.
    pub voters_min: u32,
    /// The tag that names an agent's zone; empty for none.
    pub zone_tag: String,
    /// The number of failures within `flap_window_ms` at which an agent counts as unstable ("flapping") and is not
    /// promoted to voter.
    pub flaps_max: u32,
    /// The period over which an agent's failures are counted and compared with `flaps_max`, in milliseconds.
    pub flap_window_ms: u64,
    /// Whether standby learners with a newer version replace voters with an older version.
    pub upgrade: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            replace_after_ms: REPLACE_AFTER_MS_DEFAULT,
            stabilization_ms: 10 * SECOND_MS,
            remove_after_ms: 0,
            voters_min: 3,
            zone_tag: "zone".into(),
            flaps_max: 3,
            flap_window_ms: 10 * MINUTE_MS,
            upgrade: true,
        }
    }
}

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
/// The maximum number of voters in a Raft group.
const VOTERS_MAX: u32 = 7;
/// The maximum number of failures tracked per agent.
pub const FLAPS_MAX: u32 = 16;

/// The key of the setting that [`AllSettings`] adds to [`KEYS`].
pub const URGENT_KEY: &str = "replace_urgent_after";
/// The default of [`URGENT_KEY`], in milliseconds.
pub const REPLACE_URGENT_AFTER_MS_DEFAULT: u64 = 2 * MINUTE_MS;
const REPLACE_AFTER_MS_DEFAULT: u64 = 10 * MINUTE_MS;

/// The keys of [`Settings`], as written on the command line.
pub const KEYS: [&str; 8] =
    ["replace_after", "stabilization", "remove_after", "voters_min", "zone_tag", "flaps_max", "flap_window", "upgrade"];

/// An invalid setting, with a hint on how to correct it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct BadSetting {
    /// A description of what is invalid and why.
    pub what: String,
    /// A hint on how to correct the setting.
    pub next: String,
}

fn bad<T>(what: String, next: impl Into<String>) -> Result<T, BadSetting> {
    Err(BadSetting { what, next: next.into() })
}

impl Settings {
    /// Parses `value` and assigns it to the setting `key`.
    ///
    /// # Errors
    /// Fails if the key is unknown, or the value is invalid or out of range.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), BadSetting> {
        match key {
            "replace_after" => self.replace_after_ms = span(key, value, SECOND_MS, 30 * DAY_MS)?,
            "stabilization" => self.stabilization_ms = span(key, value, 0, 60 * MINUTE_MS)?,
            "remove_after" if value == "off" => self.remove_after_ms = 0,
            "remove_after" => self.remove_after_ms = span(key, value, MINUTE_MS, 365 * DAY_MS)?,
            "voters_min" => self.voters_min = number(key, value, 1, VOTERS_MAX)?,
            "zone_tag" => self.zone_tag = tag(value)?,
            "flaps_max" => self.flaps_max = number(key, value, 1, FLAPS_MAX)?,
            "flap_window" => self.flap_window_ms = span(key, value, 10 * SECOND_MS, DAY_MS)?,
            "upgrade" => self.upgrade = parse_switch(value)?,
            _ => return unknown_key(key, &KEYS),
        }
        Ok(())
    }

    /// Returns every key with its value, formatted as on the command line.
    #[must_use]
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        let values = [
            format_duration(self.replace_after_ms),
            format_duration(self.stabilization_ms),
            if self.remove_after_ms == 0 { "off".into() } else { format_duration(self.remove_after_ms) },
            self.voters_min.to_string(),
            self.zone_tag.clone(),
            self.flaps_max.to_string(),
            format_duration(self.flap_window_ms),
            if self.upgrade { "on".into() } else { "off".into() },
        ];
        KEYS.into_iter().zip(values).collect()
    }

    /// Returns [`replace_after_ms`](Self::replace_after_ms) as a `Duration`.
    #[must_use]
    pub fn replace_after(&self) -> Duration {
        Duration::from_millis(self.replace_after_ms)
    }

    /// Returns [`flap_window_ms`](Self::flap_window_ms) as a `Duration`.
    #[must_use]
    pub fn flap_window(&self) -> Duration {
        Duration::from_millis(self.flap_window_ms)
    }

    /// Returns how long a standby learner with `flaps` recent failures must be stable before it is promoted.
    #[must_use]
    pub fn stabilization(&self, flaps: u32) -> Duration {
        Duration::from_millis(self.stabilization_ms.saturating_mul(1 << flaps.min(4)))
    }
}

/// [`Settings`], and the setting that is stored apart from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllSettings {
    /// All other settings.
    pub base: Settings,
    /// The setting `replace_urgent_after`, in milliseconds.
    pub replace_urgent_after_ms: u64,
}

impl Default for AllSettings {
    fn default() -> Self {
        Self { base: Settings::default(), replace_urgent_after_ms: REPLACE_URGENT_AFTER_MS_DEFAULT }
    }
}

impl AllSettings {
    /// Parses `value` and assigns it to the setting `key`.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), BadSetting> {
        match key {
            URGENT_KEY => self.replace_urgent_after_ms = span(key, value, SECOND_MS, 30 * DAY_MS)?,
            _ if KEYS.contains(&key) => self.base.set(key, value)?,
            _ => return unknown_key(key, &[&KEYS[..], &[URGENT_KEY]].concat()),
        }
        Ok(())
    }

    /// Returns every key with its value, formatted as on the command line.
    pub(crate) fn pairs(&self) -> Vec<(&'static str, String)> {
        let mut pairs = self.base.pairs();
        pairs.push((URGENT_KEY, format_duration(self.replace_urgent_after_ms)));
        pairs
    }

    /// Returns `replace_urgent_after` if it is in effect: `replace_after` has its default, and is longer.
    pub fn replace_urgent_after(&self) -> Option<Duration> {
        let is_shorter = self.replace_urgent_after_ms < REPLACE_AFTER_MS_DEFAULT;
        let is_in_effect = is_shorter && self.base.replace_after_ms == REPLACE_AFTER_MS_DEFAULT;
        is_in_effect.then(|| Duration::from_millis(self.replace_urgent_after_ms))
    }
}

fn unknown_key(key: &str, keys: &[&str]) -> Result<(), BadSetting> {
    let key: String = limits::printable(key).chars().take(64).collect();
    let next = match nearest(&key, keys.iter().copied()) {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => format!("valid keys are {}", keys.join(", ")),
    };
    bad(format!("the autopilot has no setting {key}"), next)
}

fn span(key: &str, value: &str, min_ms: u64, max_ms: u64) -> Result<u64, BadSetting> {
    let (least, most) = (format_duration(min_ms), format_duration(max_ms));
    let next = format!("write a duration from {least} to {most}");
    let span = match duration::parse(value) {
        Ok(span) => u64::try_from(span.as_millis()).unwrap_or(u64::MAX),
        Err(why) => return bad(format!("{key} cannot be {} ({why})", limits::printable(value)), next),
    };
    if (min_ms..=max_ms).contains(&span) {
        return Ok(span);
    }
    bad(format!("{key} cannot be {value} (it must be {least} to {most})"), next)
}

fn number(key: &str, value: &str, least: u32, most: u32) -> Result<u32, BadSetting> {
    match value.parse() {
        Ok(number) if (least..=most).contains(&number) => Ok(number),
        _ => {
            let value = limits::printable(value);
            bad(format!("{key} cannot be {value}"), format!("write a number from {least} to {most}"))
        }
    }
}

fn parse_switch(value: &str) -> Result<bool, BadSetting> {
    match value {
        "on" | "true" | "yes" => Ok(true),
        "off" | "false" | "no" => Ok(false),
        _ => bad(format!("upgrade cannot be {}", limits::printable(value)), "write on or off"),
    }
}

fn tag(value: &str) -> Result<String, BadSetting> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_./".contains(&b);
    if value.len() <= limits::TAG_KEY_BYTES_MAX && value.bytes().all(plain) {
        return Ok(value.to_owned());
    }
    let most = limits::TAG_KEY_BYTES_MAX;
    bad(
        format!("zone_tag cannot be {}", limits::printable(value)),
        format!("write the key of a tag, at most {most} letters, digits, '-', '_', '.' or '/'"),
    )
}

fn format_duration(ms: u64) -> String {
    duration::written(Duration::from_millis(ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::codec;

    #[test]
    fn displayed_settings_parse_back_to_same_values() {
        let mut settings = Settings { remove_after_ms: 72 * 60 * MINUTE_MS, upgrade: false, ..Settings::default() };
        settings.stabilization_ms = 1_500;
        let mut other = Settings::default();
        for (key, value) in settings.pairs() {
            other.set(key, &value).unwrap();
        }
        assert_eq!(settings, other);
        assert_eq!(settings.pairs()[0], ("replace_after", "10m".into()));
        assert_eq!(settings.pairs()[2], ("remove_after", "3d".into()));
        assert_eq!(settings.pairs()[1].1, "1500ms");
    }

    #[test]
    fn invalid_setting_error_suggests_nearest_key_or_valid_range() {
        let mut settings = Settings::default();
        let why = settings.set("replace_atfer", "5m").unwrap_err();
        assert_eq!(why.next, "did you mean replace_after?");
        let why = settings.set("replace_after", "5").unwrap_err();
        assert!(why.what.contains("the unit is one of"), "{why}");
        assert!(settings.set("replace_after", "0s").unwrap_err().next.contains("1s to 30d"));
        assert!(settings.set("voters_min", "0").is_err() && settings.set("upgrade", "maybe").is_err());
        assert!(settings.set("zone_tag", "a b").is_err());
        assert_eq!(settings, Settings::default());
    }

    #[test]
    fn urgent_setting_never_lengthens_the_wait() {
        let in_effect = |value| {
            let mut settings = AllSettings::default();
            settings.set(URGENT_KEY, value).unwrap();
            settings.replace_urgent_after()
        };
        assert_eq!(["9m", "10m", "1h"].map(in_effect), [Some(Duration::from_mins(9)), None, None]);
    }

    /// Missing fields get their defaults. A release that adds a field can therefore still read the settings that
    /// earlier releases wrote.
    #[test]
    fn missing_settings_fields_decode_as_defaults() {
        let short = codec::encode(&(60_000_u64, 5_000_u64));
        let read: Settings = codec::decode(&short, "settings").unwrap();
        let expected = Settings { replace_after_ms: 60_000, stabilization_ms: 5_000, ..Settings::default() };
        assert_eq!(read, expected);
    }

    #[test]
    fn stabilization_time_doubles_per_failure_up_to_16x() {
        let settings = Settings::default();
        let seconds: Vec<u64> = [0, 1, 4, 40].map(|flaps| settings.stabilization(flaps).as_secs()).to_vec();
        assert_eq!(seconds, [10, 20, 160, 160]);
    }
}
