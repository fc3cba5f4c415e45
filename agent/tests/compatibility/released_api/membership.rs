//! The released API of `quorate_membership`, also exported as `quorate::membership`.

use quorate::membership::*;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

held! {
    input Input {
        Timeout, Datagram { from, bytes }, Contact { node, name, addr, epoch, boot, version }, Lost { node },
        Released { node }, Exchange { from, bytes }, ExchangeReply { from, bytes }, SetTags(a), SetAddr(a), Leave,
        Forget { node }, Witness { lamport },
    }
    enum Output {
        Datagram { to, addr, bytes }, Exchange { to, addr, bytes }, ExchangeReply { to, bytes },
        Reconnect { node, addr }, SeedsWanted, Event(a), SaveMembers, LeaveDone, Alarm { from, what, lie },
    }
    enum Lie { OtherNode, Malformed }
    enum State { Alive, Suspect, Leaving, Left, Failed }
    struct Member {
        node, name, addr, epoch, boot, state, tags, version, since, since_wall_us, lamport, proven, connected,
    }
    struct Local { node, name, addr, epoch, boot, version, tags }
    struct Options {
        probe_period, probe_timeout, fanout, watch_interval, suspicion, suspicion_per_tenfold, gossip_interval,
        transmissions_min, exchange_interval, exchange_bytes_max, reconnect_interval, leave_patience,
        introduction_patience, tombstone_timeout, members_max,
    }
    enum Phase { Member, Leaving, Left }
    struct Counts { alive, suspect, leaving, left, failed }
    struct Counters {
        datagrams_sent, datagrams_received, refused, exchanges, tables, exchanges_skipped, fetches, probes_repeated,
        questions, renewals, stalls,
    }
    struct Load { depth, depth_max, bytes, bytes_max, dropped }
    struct Loads { updates, records, tags, tags_unproven }
    struct Queue { words, cards, tags, bytes, oldest, dropped }
    struct Status {
        node, phase, alone, lamport, counts, members, health, datagrams_blocked, name_conflicts, updates_backlog,
        updates_dropped, records_backlog, queue, tag_bytes, tag_bytes_unproven, tags_wanted, counters,
    }
    struct Mono(a)
    struct Now { mono, wall_us }
}

functions! {
    State::is_present: fn(State) -> bool;
    Membership::new: fn(Options, Local, u64, Now) -> Result<Membership, Error>;
    Membership::share: fn(&mut Membership, Pool);
    Membership::handle: fn(&mut Membership, Now, Input);
    Membership::poll_output: fn(&mut Membership) -> Option<Output>;
    Membership::renewals: fn(&Membership) -> u64;
    Membership::poll_timeout: fn(&Membership) -> Option<Mono>;
    Membership::member: fn(&Membership, u64) -> Option<Member>;
    Membership::alive_count: fn(&Membership) -> usize;
    Membership::is_alive: fn(&Membership, u64) -> bool;
    Membership::addresses: fn(&Membership) -> BTreeMap<u64, SocketAddr>;
    Membership::lamport: fn(&Membership) -> u64;
    Membership::health: fn(&Membership) -> u8;
    Membership::loads: fn(&Membership) -> Loads;
    Membership::status: fn(&Membership) -> Status;
    Options::lan: fn() -> Options;
    Options::wan: fn() -> Options;
    Options::local: fn() -> Options;
    Options::validate: fn(&Options) -> Result<(), Error>;
    is_only_news: fn(&[u8]) -> bool;
    Tags::new: fn(BTreeMap<String, String>) -> Result<Tags, Error>;
    Tags::as_map: fn(&Tags) -> &BTreeMap<String, String>;
    Tags::get: for<'a> fn(&'a Tags, &str) -> Option<&'a str>;
    Text::as_str: fn(&Text) -> &str;
    Mono::after: fn(Mono, Duration) -> Mono;
    Mono::since: fn(Mono, Mono) -> Duration;
}

constants! {
    usize: KEY_BYTES_MAX, VALUE_BYTES_MAX, TAGS_MAX, TAGS_BYTES_MAX, NAME_BYTES_MAX, VERSION_BYTES_MAX, PACKET_BYTES_MAX;
    u8: HEALTH_MAX;
}
