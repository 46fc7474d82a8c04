//! Limits that servers and clients share.

/// Longest key, in bytes. It leaves space for a request header or a storage prefix within 64 KiB, the limit of both UDP
/// and storage engines.
pub const KEY_LEN_MAX: usize = 32_768;

/// Longest value unless a server is configured otherwise, in bytes. A value is read, merged and sent whole.
pub const VALUE_LEN_MAX_DEFAULT: usize = 8 * 1024 * 1024;

/// Largest record a put may create, in bytes of values over all siblings. A put that would exceed it is refused until a
/// client resolves the siblings. Merges between replicas are exempt.
pub const RECORD_LEN_MAX: usize = 64 * 1024 * 1024;

/// Longest TTL, in milliseconds: 100 years. Adding it to the wall clock cannot overflow.
pub const TTL_MS_MAX: u64 = 100 * 365 * 24 * 60 * 60 * 1_000;

/// Earliest expiry time that HTTP and imports accept, to catch wrong units: 1973 in milliseconds, but the year 5138 in
/// seconds.
pub const EXPIRES_MIN: u64 = 100_000_000_000;

/// Latest expiry time, in milliseconds since 1970: the largest that fits a timestamp, in the year 10889.
pub const EXPIRES_MAX: u64 = (1 << 48) - 1;

/// Most entries in a version vector, including one from a context or a message. Each entry is one
/// [actor](crate::causal::version::Actor), and a server may become a new actor after a crash; a healthy key has a
/// handful.
pub const VERSION_VECTOR_LEN_MAX: usize = 4_096;

/// Most siblings in a record.
pub const SIBLINGS_LEN_MAX: usize = 4_096;

/// Most [parts](crate::causal::part) in the record of a key that merges.
pub const PARTS_LEN_MAX: usize = 65_535;

/// Most elements to which an edit may grow a set or hash that merges, because each edit replicates the whole record.
/// Merges between replicas are exempt.
pub const ELEMENTS_MAX: usize = 1_024;

const _: () = assert!(VALUE_LEN_MAX_DEFAULT <= RECORD_LEN_MAX, "one value must fit a record");
const _: () =
    assert!(KEY_LEN_MAX < u16::MAX as usize, "a key and its partition must fit an engine's 64 KiB key");

/// The number of namespaces of registers.
pub const DATABASES: u8 = 16;
