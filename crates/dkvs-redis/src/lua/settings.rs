//! What the libraries remember during one run of a script.

use super::rand48::Rand48;
use crate::protocol::Version;

/// The default of both depth settings of `cjson`. Higher ones have no effect, because the recursion must fit the stack.
pub(super) const JSON_DEPTH_MAX: i64 = 1000;

/// The state of the libraries. Each run starts with a new one.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) sha: [u8; 40],
    /// Set by `redis.setresp`.
    pub(super) version: Version,
    /// `None` until the script seeds the generator or uses it.
    pub(super) random: Option<Rand48>,
    pub(super) json: JsonSettings,
    pub(super) logged_lines: usize,
    /// The least heap size that `collectgarbage` has seen, in bytes.
    pub(super) heap_floor: usize,
}

#[derive(Clone, Copy)]
pub(super) struct JsonSettings {
    pub(super) decode_depth_max: i64,
    pub(super) decodes_invalid_numbers: bool,
    pub(super) encode_depth_max: i64,
    pub(super) invalid_numbers: InvalidNumbers,
    /// Only read back: no buffer outlives a call.
    pub(super) keeps_buffer: bool,
    pub(super) precision: i64,
    /// Whether an array that is too sparse becomes an object, instead of an error.
    pub(super) converts_sparse: bool,
    /// An array is too sparse if it is longer than this many times its elements, and longer than `sparse_safe_len`.
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe_len: i64,
}

/// How to encode NaN and the infinities.
#[derive(Clone, Copy)]
pub(super) enum InvalidNumbers {
    Refuse,
    Print,
    Null,
}

impl Settings {
    pub(super) fn new(sha: &str) -> Self {
        Self {
            sha: sha.as_bytes().try_into().unwrap_or([b'0'; 40]),
            version: Version::Two,
            random: None,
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
