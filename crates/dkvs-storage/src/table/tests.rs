use std::collections::BTreeMap;
use std::fs;

use proptest::prelude::*;

use super::block::EntryKind;
use super::cursor::MergeCursor;
use super::file::Caches;
use super::writer::{SECTOR_LEN, TableWriter};
use super::*;
use crate::file_system::OsFileSystem;

type Held = (EntryKind, Vec<u8>);
type Model = BTreeMap<Vec<u8>, Held>;

fn file(dir: &Path, id: u64) -> TableFile {
    TableFile::new(id, dir.join(id.to_string()), Caches::new(Arc::new(OsFileSystem), 1 << 20))
}

fn write(dir: &Path, id: u64, model: &Model) -> Arc<Table> {
    let mut writer = TableWriter::create(file(dir, id)).unwrap();
    for (key, (kind, value)) in model {
        writer.add(BlockEntry { key, kind: *kind, value }).unwrap();
    }
    let written = writer.finish().unwrap().unwrap();
    written.file.keep(true);
    Table::open(file(dir, id), written.len).unwrap()
}

fn scan(tables: &[Arc<Table>], after: &[u8]) -> Vec<(Vec<u8>, Held)> {
    let mut cursor = MergeCursor::new(tables, after).unwrap();
    let next =
        || cursor.next().unwrap().map(|(entry, _)| (entry.key.to_vec(), (entry.kind, entry.value.to_vec())));
    std::iter::from_fn(next).collect()
}

fn get(table: &Table, key: &[u8]) -> Option<Held> {
    table.get(key, KeyHash::of(key), Wait::ForDisk, |entry| (entry.kind, entry.value.to_vec())).unwrap()
}

/// Two full sections, and a very short one.
fn numbered() -> Model {
    let entry = |number: u32| match number % 5 {
        0 => (EntryKind::Removal, Vec::new()),
        1 => (EntryKind::Separated, vec![1; 9]),
        _ => (EntryKind::Inline, number.to_be_bytes().to_vec()),
    };
    (0..8_200).map(|number| (format!("key {number}").into_bytes(), entry(number))).collect()
}

/// Many keys are prefixes of others, and differ only in zeros or after their eighth byte.
fn any_key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop_oneof![4 => Just(0), 1 => Just(255)], 1..14)
}

fn any_model() -> impl Strategy<Value = Model> {
    let value = (any::<u8>(), prop_oneof![0..3_usize, 100..200_usize, 0..90_000_usize]);
    prop::collection::btree_map(
        any_key(),
        value.prop_map(|(byte, len)| (EntryKind::Inline, vec![byte; len])),
        1..200,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn tables_read_like_maps_of_which_the_newest_counts(
        models in prop::collection::vec(any_model(), 1..5),
        probes in prop::collection::vec(any_key(), 8),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let tables: Vec<_> = (0..).zip(&models).map(|(id, model)| write(dir.path(), id, model)).collect();
        let merged: Model = models.iter().rev().flat_map(Model::clone).collect();
        for key in merged.keys().chain(&probes) {
            prop_assert!(get(&tables[0], key).as_ref() == models[0].get(key));
        }
        for after in probes.into_iter().chain([Vec::new()]) {
            let later = merged.clone().into_iter().filter(|(key, _)| *key > after);
            prop_assert!(scan(&tables, &after).into_iter().eq(later));
        }
    }

    #[test]
    fn no_bytes_make_a_decoder_panic(
        parts in prop::collection::vec(prop::collection::vec(prop_oneof![0..3_u8, any::<u8>()], 0..60), 100),
    ) {
        for bytes in parts {
            let _ = (BlockEntry::decode(&mut &bytes[..]), key_list::index(&bytes), key_list::lost_block(&bytes, 1));
            if let Some(index) = Index::new([&[3, 0, 0, 0, 1, 0, 0, 0], &bytes[..]].concat().into()) {
                prop_assert!(index.may_have(KeyHash::of(b"key")) && index.block_of(b"key") < 3);
            }
        }
    }
}

#[test]
fn a_lost_sector_costs_the_values_in_it_and_no_key() {
    let dir = tempfile::tempdir().unwrap();
    let model = numbered();
    let whole = write(dir.path(), 1, &model);
    assert_eq!(whole.footer.sections.len(), 3);
    let bytes = fs::read(whole.path()).unwrap();
    let sector_len = usize::try_from(SECTOR_LEN).unwrap();
    let mut rebuilt_indexes = 0;
    // The last sector has the footer.
    for sector in 0..bytes.len() / sector_len {
        let mut harmed = bytes.clone();
        harmed[sector * sector_len..][..sector_len].fill(0);
        fs::write(whole.path(), harmed).unwrap();
        let table = Table::open(file(dir.path(), 1), whole.len).unwrap();
        let found = scan(std::slice::from_ref(&table), &[]);
        assert!(found.iter().map(|(key, _)| key).eq(model.keys()), "sector {sector}");
        let changed: Vec<_> = found.iter().filter(|(key, entry)| model[key] != *entry).collect();
        assert!(changed.len() < 350, "sector {sector}: {}", changed.len());
        assert!(
            changed
                .iter()
                .all(|(key, (kind, _))| *kind == EntryKind::Lost && model[key].0 != EntryKind::Removal)
        );
        assert!(found.iter().step_by(7).all(|(key, entry)| get(&table, key).as_ref() == Some(entry)));
        rebuilt_indexes += usize::from(table.has_corruption() && changed.is_empty());
    }
    assert!(rebuilt_indexes > 0);
}

#[test]
fn the_filter_turns_away_most_absent_keys_and_knows_which_values_are_separated() {
    let dir = tempfile::tempdir().unwrap();
    let model = numbered();
    let table = write(dir.path(), 1, &model);
    let absent = model.keys().map(|key| [key, &b"!"[..]].concat());
    let passed = absent.filter(|key| table.may_have(key, KeyHash::of(key)).unwrap()).count();
    assert!(passed < model.len() / 60, "{passed}");
    let (separated, others): (Vec<_>, Vec<_>) =
        model.iter().partition(|(key, _)| table.may_have(key, KeyHash::of_separated(key)).unwrap());
    assert!(
        others.iter().all(|(_, (kind, _))| *kind != EntryKind::Separated)
            && separated.len() < model.len() / 4
    );
}

#[test]
fn a_table_under_the_name_of_another_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let table = write(dir.path(), 1, &numbered());
    fs::copy(table.path(), dir.path().join("2")).unwrap();
    assert!(matches!(Table::open(file(dir.path(), 2), table.len), Err(StoreError::Corrupt { .. })));
}

#[test]
fn a_footer_that_claims_more_than_its_file_has_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let table = write(dir.path(), 1, &Model::from([(b"key".to_vec(), (EntryKind::Inline, Vec::new()))]));
    let written = fs::read(table.path()).unwrap();
    let open_with = |edit: fn(&mut Footer)| {
        let mut footer = Footer::read(&table.file, table.len).unwrap();
        edit(&mut footer);
        let part = footer.encode();
        let sum = file::checksum(2, table.len, &part);
        let bytes = [&written[..], &part, &sum, &table.len.to_le_bytes()].concat();
        fs::write(dir.path().join("2"), &bytes).unwrap();
        Table::open(file(dir.path(), 2), bytes.len() as u64)
    };
    assert!(open_with(|_| {}).is_ok());
    let edits: [fn(&mut Footer); 4] = [
        |footer| footer.weight = u64::MAX,
        |footer| footer.sections[0].offset = u64::MAX,
        |footer| footer.sections[0].index.len = 1 << 30,
        |footer| footer.sections[0].key_list.offset = u64::MAX,
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        assert!(matches!(open_with(edit), Err(StoreError::Corrupt { .. })), "edit {number}");
    }
}

#[test]
fn a_wrong_index_asks_for_no_more_bytes_than_the_file_has() {
    let dir = tempfile::tempdir().unwrap();
    let table = write(dir.path(), 1, &Model::from([(b"key".to_vec(), (EntryKind::Inline, Vec::new()))]));
    let mut index = index::IndexBuilder::default();
    index.add(b"key", 0, EntryKind::Inline);
    index.end_block(1 << 31);
    let index = Index::new(index.finish().into()).unwrap();
    assert!(table.extent(0, &index, 0..1).len as u64 <= table.len);
}
