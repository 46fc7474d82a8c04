// Declares the JSON of /v2/browse and /v2/activity for the type checker. This file is not served.

type Bytes = string | { base64: string };
/** Long bytes are cut to their start. */
type Excerpt = Bytes | { start: Bytes; bytes: number };
/** A space is `keys`, `items`, or the number of a database. */
type Space = string;
type Kind = 'string' | 'counter' | 'hash' | 'list' | 'set' | 'zset' | 'stream' | 'lock' | 'items' | 'unreadable';
type Child = Node | string;

interface Overview {
  redis_db0: string | null;
  databases: { db: number; keys: number }[] | null;
  /** A credential without a limit has `null`. */
  allowed: number[] | null;
}

interface Summary {
  key: Bytes;
  kind: Kind;
  bytes: number | null;
  count: number | null;
  expires_ms: number | null;
  has_more?: boolean;
  error?: string;
}

interface KeyPage {
  keys: Summary[];
  groups?: { prefix: Bytes; count: number }[];
  keys_left_out?: number;
  scanned: number;
  next: string | null;
}

interface Value {
  /** A deletion has the value `null`. */
  value: Excerpt | null;
  written_ms: number | null;
  expires_ms: number | null;
}

interface ValuePage extends Summary {
  next: string | null;
  values?: Value[];
  items?: { sort: Bytes; values: Value[] }[];
  elements?: Excerpt[][];
  entries?: { id: string; fields: Excerpt[][]; fields_left_out: number }[];
  groups?: { name: Excerpt; consumers: number; pending: number; last_delivered: string; lag: number | null }[];
  groups_left_out?: number;
  contenders?: { id: string; label: Bytes; ttl_ms: number }[];
}

interface SlowCommand {
  server: string;
  time_ms: number;
  duration_us: number;
  db: number;
  words: Bytes[];
  script?: string;
  client: string;
  client_name: Bytes;
}

interface BusyKey {
  space: Space;
  key: Bytes;
  per_second: number;
  is_cut?: boolean;
}

interface Activity {
  slowest: SlowCommand[];
  busiest: BusyKey[];
  missing: string[];
}
