//! What the libraries remember during one execution of a script.

use dkvs_resp::Version;

use crate::rand48::Rand48;

/// The default of both depth settings of `cjson`. Higher ones have no effect, because the recursion must fit the stack.
pub(crate) const JSON_DEPTH_MAX: i64 = 1000;

/// The state of the libraries. Each execution starts with a new one.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) sha: [u8; 40],
    /// Set by `redis.setresp`.
    pub(crate) version: Version,
    pub(crate) random: Rand48,
    pub(crate) json: JsonSettings,
    pub(crate) logged_lines: usize,
    /// The smallest heap size that `collectgarbage` has seen in this execution, in bytes. Scripts see only the growth
    /// above it.
    pub(crate) heap_floor: usize,
}

#[derive(Clone, Copy)]
pub(crate) struct JsonSettings {
    pub(crate) decode_depth_max: i64,
    pub(crate) decodes_invalid_numbers: bool,
    pub(crate) encode_depth_max: i64,
    pub(crate) invalid_numbers: InvalidNumbers,
    /// Scripts can set and read this option, but it has no effect: no buffer outlives a call.
    pub(crate) keeps_buffer: bool,
    pub(crate) precision: i64,
    /// Whether an array that is too sparse becomes an object, instead of an error.
    pub(crate) converts_sparse: bool,
    /// An array is too sparse if it is longer than this many times its elements, and longer than `sparse_safe_len`.
    pub(crate) sparse_ratio: i64,
    pub(crate) sparse_safe_len: i64,
}

/// How to encode NaN and the infinities.
#[derive(Clone, Copy)]
pub(crate) enum InvalidNumbers {
    Refuse,
    Print,
    Null,
}

impl Settings {
    pub(crate) fn new(sha: &str, random: u64) -> Self {
        Self {
            sha: sha.as_bytes().try_into().unwrap_or([b'0'; 40]),
            version: Version::Two,
            random: Rand48::with_state(random),
            json: JsonSettings::DEFAULT,
            logged_lines: 0,
            heap_floor: usize::MAX,
        }
    }
}

impl JsonSettings {
    const DEFAULT: Self = Self {
        decode_depth_max: JSON_DEPTH_MAX,
        decodes_invalid_numbers: true,
        encode_depth_max: JSON_DEPTH_MAX,
        invalid_numbers: InvalidNumbers::Refuse,
        keeps_buffer: true,
        precision: 14,
        converts_sparse: false,
        sparse_ratio: 2,
        sparse_safe_len: 10,
    };
}
