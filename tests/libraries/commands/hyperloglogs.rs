//! HyperLogLogs survive any bytes.

use bytes::Bytes;
use dkvs_commands::{Command, HyperLogLog, Reply, Slot};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

#[test]
fn a_damaged_value_is_counted_or_refused_and_a_refusal_changes_nothing() {
    let mut random = StdRng::seed_from_u64(1);
    let add = |count: usize| {
        Command::parse(b"PFADD", &Vec::from_iter((0..count).map(|n| Bytes::from(n.to_string())))).unwrap()
    };
    let mut refused = 0;
    for count in [0, 3, 500, 5_000] {
        let mut whole = Slot::new(None, 0);
        add(count).run(&mut whole);
        for _ in 0..100 {
            let mut value = whole.value.clone().unwrap();
            let mut bytes = value.bytes.to_vec();
            match random.random_range(0..4) {
                0 => bytes.truncate(random.random_range(0..bytes.len())),
                1 => bytes.extend([random.random::<u8>(); 300]),
                2 => bytes[16..].fill(random.random()),
                _ => {
                    let at = random.random_range(0..bytes.len());
                    bytes[at] = random.random();
                }
            }
            value.bytes = bytes.into();
            let mut slot = Slot::new(Some(value.clone()), 0);
            let counted = HyperLogLog::default().merge(&value.bytes).and(HyperLogLog::count_of(&value.bytes));
            if let Reply::Error(error) = add(9).run(&mut slot) {
                refused += 1;
                assert!(counted == Err(error) && !slot.is_changed);
            } else {
                assert!(counted.unwrap() >= 0 && HyperLogLog::count_of(&slot.value.unwrap().bytes).is_ok());
            }
        }
    }
    assert!((100..400).contains(&refused), "{refused}");
}
