//! Listing, exporting and importing all keys.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Instant;

use dkvs::Bytes;

use crate::export::helpers::{DEADLINE, export, lines, pairs};
use crate::helpers::cluster::{Cluster, client};
use crate::registers::helpers::until;

#[test]
fn keys_lists_each_key_once_also_while_a_server_is_down() {
    let mut initial = pairs(10_000);
    initial.push((Bytes::from_static(b"b\xff\n\\"), "v".into()));
    let cluster = Cluster::start_with(3, 2, initial);
    let all = cluster.run("keys");
    assert_eq!(lines(&all).len(), 10_001);
    let some = cluster.run("keys key00001");
    let expected: Vec<String> = (10..20).map(|number| format!("key{number:06}")).collect();
    assert!(lines(&some).into_iter().eq(expected.iter().map(String::as_str)), "{some:?}");
    cluster.run("keys b").is(0, "b\\xff\\x0a\\\\\n", "");
    cluster.run("keys b --json").is(0, "{\"key_base64\":\"Yv8KXA==\"}\n", "");
    cluster.run("keys key000017 --json").is(0, "{\"key\":\"key000017\"}\n", "");
    assert_eq!(cluster.run("keys b --raw").stdout, b"b\xff\n\\\n");
    cluster.run("keys --count").is(0, "10001\n", "");
    cluster.run("keys --count --json key0000").is(0, "{\"ok\":true,\"keys\":100}\n", "");
    cluster.run("keys nothing").is(0, "", "");
}

#[test]
fn a_list_that_cannot_be_whole_fails_and_says_so_on_stderr() {
    let cluster = Cluster::start_with(3, 1, pairs(10));
    for list in ["keys", "keys --json", "export -"] {
        let ran = cluster.run(&format!("--timeout 100ms {list}"));
        assert_eq!(ran.code, 3, "{ran:?}");
        assert!(!ran.text().contains("FAIL") && !ran.text().contains("\"ok\""), "{ran:?}");
        assert!(ran.stderr.starts_with("the read needs 2 servers, and "), "{ran:?}");
    }
    until(&cluster, "--timeout 300ms keys", |ran| ran.stderr.contains("and 1 answered"));
}

#[test]
fn a_reader_may_close_the_list_early() {
    let cluster = Cluster::start_with(3, 3, pairs(20_000));
    let mut command = client(cluster.directory.path());
    command.args(["--timeout", "30s", "keys"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the client to start");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("its stdout")).read_line(&mut line).expect("a line");
    assert!(line.starts_with("key"), "{line}");
    let ended = child.wait_with_output().expect("the client to end");
    assert_eq!((ended.status.code(), &*ended.stderr), (Some(0), &b""[..]));
}

#[test]
fn an_import_restores_deleted_keys_and_replaces_no_value() {
    let cluster = Cluster::start();
    for put in ["put deleted old", "put changed old", "put --ttl 1h late v"] {
        cluster.run(put).is(0, "OK\n", "");
    }
    assert_eq!(cluster.run("export all.jsonl").code, 0);
    cluster.run("delete deleted").is(0, "OK\n", "");
    cluster.run("put changed new").is(0, "OK\n", "");
    let imported = cluster.run("import --json all.jsonl").json();
    assert_eq!(
        (&imported["written"], &imported["beside"], &imported["known"]),
        (&2.into(), &1.into(), &1.into())
    );
    cluster.run("get --siblings deleted").is(0, "OK old\n", "");
    assert!(cluster.run("get --siblings changed").text().starts_with("OK new\nOK old\n"));
}

#[test]
fn an_export_goes_on_with_its_unfinished_file() {
    let cluster = Cluster::start_with(3, 3, pairs(5_000));
    assert_eq!(cluster.run("export all.jsonl").code, 0);
    let path = cluster.directory.path().join("all.jsonl");
    let whole = std::fs::read(&path).expect("the export");
    for len in [0, 10, whole.len() / 2, whole.len()] {
        std::fs::remove_file(&path).expect("the export");
        cluster.file("all.jsonl.partial", &whole[..len]);
        let ran = cluster.run("export --resume all.jsonl");
        assert_eq!(
            (ran.code, ran.stderr.contains("going on with all.jsonl.partial")),
            (0, len > 10),
            "{ran:?}"
        );
        let again = std::fs::read(&path).expect("the export");
        assert!(after_first_line(&again) == after_first_line(&whole), "after {len} bytes");
        assert_eq!(ran.stderr.contains("from an export that began "), len > 10, "{ran:?}");
    }
    cluster.file("notes.partial", b"my notes\n");
    cluster
        .run("export notes")
        .is_usage_error("cannot use notes.partial: it is not from an export. Remove it");
    cluster.run("export --resume all.jsonl.gz").is_usage_error("a compressed export cannot be resumed");
    cluster.run("export --resume -").is_usage_error("an export to stdout cannot be resumed");
}

#[test]
fn an_export_takes_no_outdated_values_from_a_leftover_file_unless_it_is_asked_to() {
    let cluster = Cluster::start();
    let put_all = |value| {
        for key in ["a", "b", "c"] {
            cluster.run_all(&[&format!("put {key} {value}")]);
        }
    };
    put_all("outdated");
    cluster.file("all.partial", &cluster.run("export -").stdout);
    put_all("present");
    cluster.run_all(&["export all"]);
    assert_eq!(String::from_utf8_lossy(&cluster.read("all")).matches("present").count(), 3);
}

/// The first line has the time of the export.
fn after_first_line(export: &[u8]) -> &[u8] {
    &export[export.iter().position(|&byte| byte == b'\n').expect("a line")..]
}

#[test]
fn an_old_unfinished_export_begins_anew() {
    let cluster = Cluster::start_with(3, 3, pairs(100));
    let whole = cluster.run("export -").stdout;
    let first: serde_json::Value =
        serde_json::from_slice(&whole[..whole.len() - after_first_line(&whole).len()]).expect("JSON");
    let now = first["started"].as_u64().expect("its time");
    for started in [Some(now - 86_400_000), Some(now + 86_400_000), None] {
        let mut first = first.clone();
        first["started"] = started.into();
        cluster.file("night.partial", &[first.to_string().as_bytes(), after_first_line(&whole)].concat());
        let ran = cluster.run("export --resume night");
        assert!(ran.text().starts_with("OK 100 keys") && ran.stderr.starts_with("beginning anew"), "{ran:?}");
    }
}

#[test]
fn an_export_has_the_format_that_its_name_promises() {
    let (from, to) = (Cluster::start_with(3, 3, pairs(500)), Cluster::start());
    from.file("all.jsonl.gz.partial", b"\x1f\x8b\x08 interrupted");
    assert_eq!(from.run("export all.jsonl.gz").code, 0);
    let packed = std::fs::read(from.directory.path().join("all.jsonl.gz")).expect("the export");
    assert!(packed.starts_with(b"\x1f\x8b"));
    assert!(to.run_with_stdin("import -", &packed).text().starts_with("OK 500 keys"));
    assert!(export(&to) == export(&from), "the records differ");
    for len in [packed.len() / 2, packed.len() - 1] {
        to.file("cut.gz", &packed[..len]);
        let cut = to.run("import cut.gz");
        assert!(cut.code == 4 && cut.stderr.contains("the gzip data is cut off"), "{cut:?}");
    }
    from.run("export all.jsonl.zst").is_usage_error("is no .zst file");
    from.run("export ~/all.jsonl").is_usage_error("only a shell expands ~");
}

#[cfg(unix)]
#[test]
fn an_export_writes_through_a_symbolic_link() {
    let cluster = Cluster::start_with(1, 1, pairs(3));
    let path = |name| cluster.directory.path().join(name);
    std::fs::create_dir(path("disk")).expect("a directory");
    std::os::unix::fs::symlink("night.jsonl", path("disk/latest")).expect("a link");
    for _dangling_then_not in 0..2 {
        assert_eq!(cluster.run("export disk/latest").code, 0);
        assert!(path("disk/latest").is_symlink() && path("disk/night.jsonl").is_file());
    }
}

#[test]
fn a_file_is_imported_however_it_was_saved_or_the_cause_is_named() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let import = |content: &[u8]| {
        cluster.file("in", content);
        cluster.run("import in")
    };
    let (start, end) = ("{\"dkvs_export\":1,\"ring\":\"\"}\n", "{\"dkvs_export_end\":true}\n");
    let key = "\u{feff}{\"key\":\"a\",\"value\":\"b\"}\r\n";
    for content in [key.to_owned(), [start, end].concat(), [start, key, end].concat().repeat(2)] {
        assert_eq!(import(content.as_bytes()).code, 0, "{content}");
    }
    let deleted = import(b"{\"key\":\"a\",\"deleted\":true}");
    assert!(deleted.text().contains("1 was skipped, because an import does not delete"), "{deleted:?}");
    cluster.run("get a").is(0, "OK b\n", "");
    for (content, part) in [
        (&b""[..], "in is empty"),
        (b"\xef\xbb\xbf\r\n", "in is empty"),
        (b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x03\0\0\0\0\0\0\0\0\0", "in is empty"),
        (b"\xff\xfe{\0", "it is saved as UTF-16"),
        (b"{\"key\":\"gr\xfcn\",\"value\":\"b\"}", "it is not UTF-8"),
        (br#"{"key":"a","\u001b[31m\nFAKE":1}"#, "`\\x1b[31m\\x0aFAKE`"),
        ([start, key, start, key, end].concat().as_bytes(), "in is not whole"),
        ([key, end].concat().as_bytes(), "in is not whole"),
    ] {
        let ran = import(content);
        assert!(ran.code == 4 && ran.stderr.contains(part), "{part}: {ran:?}");
    }
    cluster.file("list.txt", b"\xff\xfe1\x002\0");
    cluster.run("--servers list.txt get a").is_usage_error("list.txt: it is saved as UTF-16");
}

/// Imports half of a file, and then sends a signal. The pipe stays open, so the import is under way until then.
fn import_half(cluster: &Cluster, whole: &[u8], signal: &str) -> std::process::Output {
    let mut command = client(cluster.directory.path());
    command.args(["--timeout", "30s", "import", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut import = command.stderr(Stdio::piped()).spawn().expect("the client to start");
    let mut pipe = import.stdin.take().expect("its stdin");
    pipe.write_all(&whole[..whole.len() / 2]).expect("the client to read");
    let begun = Instant::now();
    while cluster.run("keys --count").text() == "0\n" {
        assert!(begun.elapsed() < DEADLINE, "nothing is imported");
    }
    let kill = Command::new("kill").args([signal, &import.id().to_string()]).status();
    assert!(kill.is_ok_and(|ended| ended.success()));
    import.wait_with_output().expect("the client to end")
}

#[cfg(unix)]
#[test]
fn an_import_that_was_stopped_goes_on_without_new_siblings() {
    let from = Cluster::start_with(3, 3, pairs(3_000));
    let whole = from.run("export -").stdout;
    let to = Cluster::start();
    let interrupted = import_half(&to, &whole, "-INT");
    assert_eq!(interrupted.status.code(), Some(130));
    let reason = String::from_utf8_lossy(&interrupted.stderr).into_owned();
    assert_eq!(reason, "interrupted; run the same command again to go on\n");
    assert_eq!(import_half(&to, &whole, "-KILL").status.code(), None);
    let ran = to.run_with_stdin("import --json -", &whole).json();
    assert!(ran["known"].as_u64().is_some_and(|known| known > 0), "{ran}");
    assert_eq!((&ran["keys"], &ran["beside"]), (&3_000.into(), &0.into()), "{ran}");
    assert!(export(&to) == export(&from), "the records differ");
}

#[test]
fn a_damaged_file_is_reported_with_its_line() {
    let cluster = Cluster::start();
    let wrong = cluster.run_with_stdin("import -", b"{\"key\":\"a\",\"value\":\"1\"}\n\n{\"key\":\"b\"}\n");
    let reason = "stdin, line 3: it has no \"value\" and no \"value_base64\". Imported before this line: 1 key. \
                  Correct the file, and import it again\n";
    wrong.is(4, "FAIL\n", reason);
    cluster.run("get a").is(0, "OK 1\n", "");
    let cut = cluster
        .run_with_stdin("import -", b"{\"dkvs_export\":1,\"ring\":\"\"}\n{\"key\":\"c\",\"value\":\"1\"}\n");
    assert_eq!((cut.code, cut.text()), (4, "FAIL\n"), "{cut:?}");
    assert!(cut.stderr.starts_with("stdin is not whole: "), "{cut:?}");
    cluster.run("get c").is(0, "OK 1\n", "");
    cluster.run("import nothing.jsonl").is_usage_error("cannot read nothing.jsonl: ");
    cluster.run("import http://here").is_usage_error("the URL must look like redis://HOST:PORT/0");
}

#[cfg(unix)]
#[test]
fn only_its_owner_may_read_an_export() {
    use std::os::unix::fs::PermissionsExt;

    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let left = directory.path().join("resumed.partial");
    std::fs::write(&left, "").unwrap();
    std::fs::set_permissions(&left, PermissionsExt::from_mode(0o644)).unwrap();
    for name in ["new", "resumed"] {
        let path = directory.path().join(name);
        assert_eq!(cluster.run(&format!("export {}", path.display())).code, 0);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{name}");
    }
}
