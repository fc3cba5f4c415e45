// The fields of the HTTP API's responses that the console reads. Only the type check uses this file.

declare namespace Api {
  type Tags = Record<string, string>;

  /** With `values=text`, bytes that are not valid UTF-8 are replaced by U+FFFD. */
  interface Value { value: string }

  interface Problem { status: number; code: string; title: string; detail?: string; hint?: string }

  /** A part of a report that could not be checked. */
  interface Warning { message: string }

  interface Latency { count: number; p50_us: number; p99_us: number }

  interface Status {
    name: string;
    version: string;
    log_id: string | null;
    state: string;
    leader: string | null;
    term: number;
    voters: string[];
    tolerates: number;
    problems: string[];
    problem_codes: (string | null)[];
    log: { first: number; next: number; bytes: number };
    append: { total: Latency; fsync: Latency };
    space: { free: number | null };
    keys: { count: number; locks: number } | null;
    shards?: { total: number; moving: number; degraded: number; unavailable: number; appended?: number };
    notices?: { code: string; text: string }[];
    warnings?: Warning[];
  }

  interface Member {
    name: string;
    id: string;
    addr: string;
    state: string;
    raft: string;
    lag: number | null;
    rtt_ms: number | null;
    version: string;
    tags: Tags;
    draining: boolean;
    light?: boolean;
  }

  interface LogRecord extends Value {
    offset: number;
    shard: number;
    term: number;
    time: string;
    stream: string;
    seq: number;
    key: string;
    type: string;
    headers: Tags;
    headers_all?: [string, string][];
    correlation_id: string | null;
    causation_id: string | null;
  }

  interface Stream {
    name: string;
    shard?: number;
    last: number;
    records: number | null;
    bytes: number;
    last_time: string | null;
    keep: { age_s: number | null; records: number | null };
  }

  interface Consumer {
    name: string;
    shard?: number;
    stream: string | null;
    position: number;
    lag: number | null;
    age_s: number | null;
    owner: string | null;
    holds_back: boolean;
    holds_bytes: number;
  }

  interface TopicRow { name: string; state: string; shards: number[]; replicas: number; working?: number; bytes: number; uncounted_shards?: number[]; moving: number }

  interface Move { from: string[]; to: string[]; percent: number; stalled_secs: number }

  interface Shard {
    shard: number;
    log_id: string;
    state: string;
    leader: string | null;
    voters: string[];
    learners: string[];
    target: string[];
    removed?: string[];
    tolerates: number;
    first: number | null;
    next: number | null;
    bytes: number | null;
    moving: Move | null;
    compaction?: { live_bytes: number; last_round: string | null };
  }

  interface Key extends Value { key: string; revision: number; ttl_s?: number | null }

  interface Lock extends Value { name: string; holder: string; token: number; waiters: number }

  interface Check { id: string; name: string; kind: string; state: string; notes: string; output: string }

  /** An instance without an `id` has no `labels`, `meta` or `checks` either. */
  interface Service {
    id?: string;
    name: string;
    address: string;
    agent: string;
    state: string;
    since: string | null;
    reason?: string;
    tags: Tags;
    labels?: string[];
    meta?: Tags;
    checks?: Check[];
  }

  interface Finding { code: string; severity: string; title: string; evidence: string; next: string[] }

  /** A page of a list. For a topic, `failed` names the shards that did not respond. */
  interface Listing { more?: boolean; failed?: { shard: number }[] }

  /** The response of each route below `/v1/`. */
  interface Routes {
    status: Status;
    members: { members: Member[]; warnings?: Warning[] };
    records: { records: LogRecord[]; cursor: string; at_end: boolean };
    streams: Listing & { streams: Stream[] };
    consumers: Listing & { consumers: Consumer[] };
    topics: { topics?: TopicRow[]; shards?: Shard[] };
    "kv/list": Listing & { keys: Key[] };
    locks: Listing & { locks: Lock[] };
    services: { services: Service[]; warnings?: Warning[] };
    doctor: { state: string[]; findings: Finding[]; warnings?: Warning[] };
  }
}
