//! Strings with pages answer as flat ones do, and commands on them cost what they touch.

use bytes::Bytes;
use dkvs_commands::tree::PageLimits;
use dkvs_commands::{Command, CommandError, Reply, Slot};
use dkvs_core::register::{Kind, SHORT_STRING_LEN_MAX, STRING_LEN_MAX, VALUE_LEN_MAX};
use dkvs_proto::page::Descriptor;
use proptest::prelude::*;
use proptest::sample::select;

use super::collections::parse;
use super::pages::{Owner, prepare};

/// `_` is a number that may be negative, `%` an offset in bytes and `@` one in bits.
const PATTERNS: &str = "SET 0123456789abcdefghij|SET _ GET|SET '' KEEPTTL|APPEND tail_|APPEND ''|SETRANGE % x|\
    SETRANGE % across-three-chunks|GET|GETRANGE _ _|GETRANGE % -1|STRLEN|GETEX PX 9|GETDEL|INCRBY _|INCRBYFLOAT _.5|\
    DELIFEQ 0123456789abcdefghij|SETBIT @ 1|SETBIT @ 0|GETBIT @|BITCOUNT _ _|BITCOUNT @ -1 BIT|BITPOS 1 _|\
    BITPOS 0 @ @ BIT|\
    BITFIELD SET i64 @ _ GET u13 @ INCRBY i7 @ _|BITFIELD OVERFLOW FAIL INCRBY u2 @ _|TYPE|PTTL|PEXPIRE 5|LLEN|RPUSH a";

fn commands() -> impl Strategy<Value = Vec<Command>> {
    let numbers = prop::collection::vec((-40..40, 0..60, 0..480), 3);
    let command = (select(Vec::from_iter(PATTERNS.split('|'))), numbers).prop_map(|(pattern, numbers)| {
        let fill = |line: String, (number, byte, bit): (i32, i32, i32)| {
            let line = line.replacen('_', &number.to_string(), 1);
            line.replacen('%', &byte.to_string(), 1).replacen('@', &bit.to_string(), 1)
        };
        parse(&numbers.into_iter().fold(pattern.to_owned(), fill)).unwrap()
    });
    prop::collection::vec(command, 90)
}

fn with_tiny_pages(entries_max: usize) -> Owner {
    Owner { limits: PageLimits { flat_len_max: 0, entries_max, ..PageLimits::default() }, ..Owner::default() }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn servers_and_transactions_answer_as_on_a_flat_string(commands in commands(), entries_max in 2..5_usize) {
        let mut server = with_tiny_pages(entries_max);
        let mut committer = server.clone();
        let mut flat = Slot::new(None, 0);
        for commands in commands.chunks(3) {
            let replies: Vec<_> = commands.iter().map(|command| command.run(&mut flat)).collect();
            prop_assert_eq!(&Vec::from_iter(commands.iter().map(|command| server.run(command))), &replies);
            let prepared = prepare(&committer, |copy| {
                Vec::from_iter(commands.iter().map(|command| copy.run(&Bytes::new(), command)))
            });
            prop_assert!(!matches!(committer.run(&prepared.commit), Reply::Error(_)));
            prop_assert_eq!(&prepared.result, &replies);
            for owner in [&mut server, &mut committer] {
                prop_assert_eq!(owner.run(&Command::Fetch), Reply::Whole(flat.value.clone()));
            }
        }
    }

    #[test]
    fn a_descriptor_that_does_not_fit_its_chunks_causes_no_panic(
        commands in commands(),
        (flat_len, chunk_len) in (0..90_usize, 0..12_usize),
    ) {
        let mut owner = with_tiny_pages(3);
        owner.ask("SETRANGE 41 x");
        let value = owner.value.as_mut().unwrap();
        let mut root = Descriptor::of(value).unwrap().root;
        root.count = flat_len.div_ceil(chunk_len.max(1));
        value.bytes = Descriptor { flat_len, ..Descriptor::for_string(root, chunk_len) }.encode();
        for command in &commands {
            let mut changed = owner.clone();
            prop_assert!(!matches!(changed.run(command), Reply::Error(_)) || changed.value == owner.value);
        }
    }
}

#[test]
fn a_register_keeps_its_string_flat_up_to_1_mib_and_has_pages_above() {
    let mut owner = Owner::default();
    for (len, kind) in [(VALUE_LEN_MAX, Kind::STRING), (SHORT_STRING_LEN_MAX, Kind::PAGED_STRING)] {
        owner.ask(&format!("SETRANGE {} x", len - 1));
        let value = owner.value.as_ref().unwrap();
        assert_eq!((Descriptor::flat_len_of(value), value.kind), (len, kind));
    }
    assert_eq!(owner.ask(&format!("SETRANGE {STRING_LEN_MAX} x")), Reply::Error(CommandError::TooLong));
}

#[test]
fn a_command_on_a_part_of_a_long_string_reads_and_writes_one_path() {
    let mut owner = Owner::default();
    owner.ask(&format!("SETRANGE {} x", SHORT_STRING_LEN_MAX - 9));
    let lines =
        ["SETBIT 33333333 1", "GETBIT 33333333", "GETRANGE 7000000 7000099", "APPEND x", "BITCOUNT -9 -1"];
    let on_the_key = ["STRLEN", "TYPE", "PEXPIRE 9", "PTTL"];
    for (lines, len_max) in [(&lines[..], 12_000), (&on_the_key[..], 0)] {
        for line in lines {
            let prepared = prepare(&owner, |copy| copy.run(&Bytes::new(), &parse(line).unwrap()));
            assert_eq!(prepared.result, owner.ask(line));
            // A run that misses pages twice reads ahead.
            assert!(prepared.fetched.len <= 4 * len_max, "{line} reads {}", prepared.fetched.len);
            assert!(owner.written <= len_max, "{line} writes {}", owner.written);
        }
    }
}
