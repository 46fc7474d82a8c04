//! Derivation, encoding and parsing of secrets and credentials.

use std::collections::BTreeSet;

use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

const GOLDEN_SECRET: &str = "1 AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh91joPO";
const GOLDEN_LINES: [&str; 3] = [
    "dkvs1.read.web-1.1.vgVBxyNbtvysKC9bJ4aaUfmOMBCTizTBSkxlBmnvUu_c7rOr",
    "dkvs1.write.shop.1.zgPLluO2y4kmTu8IRZHQPdjLTKxA_QIFtv8_-b6zcg_FNE4C",
    "dkvs1.admin.ann_b.1.Z72fWBsjzWT4_G1ILCRqofRi-a4pdRJNsXzHoxN9V8dUgBp0",
];

/// The secret with the bytes 0 to 31.
fn secrets() -> Secrets {
    Secrets::new(std::array::from_fn(|i| u8::try_from(i).unwrap()))
}

fn error(text: &str) -> String {
    Secrets::parse(text, "cluster.key").err().map(|error| error.to_string()).unwrap_or_default()
}

/// The vectors are from docs/internals/protocol.md. An independent implementation of HKDF made them.
#[test]
fn credentials_follow_from_the_secret_as_documented() {
    let secrets = secrets();
    let lines = [(Role::Read, "web-1"), (Role::Write, "shop"), (Role::Admin, "ann_b")]
        .map(|(role, name)| secrets.credential(role, name).line().to_string());
    assert_eq!(lines, GOLDEN_LINES);
    assert_eq!(secrets.text().lines().last(), Some(GOLDEN_SECRET));
}

/// A context of the key `k` under the secret above. An independent implementation of HKDF and SipHash made it.
const GOLDEN_CONTEXT: &str = "020001a1a2a3a4a5a6a7a8000000010000000000000002318fdc35449603a3";

#[test]
fn contexts_are_accepted_as_long_as_their_secret() {
    let actor = Actor { incarnation: 0xa1a2_a3a4_a5a6_a7a8, epoch: 1 };
    let seen = VersionVector::from_iter([Dot { actor, counter: 2 }]);
    let (none, mut secrets) = (BTreeSet::new(), secrets());
    let keys = Keys::server(secrets.clone(), none.clone());
    let token = keys.contexts().encode(b"k", &seen);
    assert_eq!(token.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), GOLDEN_CONTEXT);
    let forged = Keys::open().contexts().encode(b"k", &seen);
    let accepts = |token| keys.contexts().decode(b"k", token) == Ok(seen.clone());
    assert!(accepts(&token) && !accepts(&forged));

    secrets.add([9; KEY_LEN]);
    secrets.use_first(2);
    keys.replace(secrets.clone(), none.clone());
    let newer = keys.contexts().encode(b"k", &seen);
    assert_ne!(newer, token);
    assert!(accepts(&token) && accepts(&newer));
    secrets.drop_unused(1);
    keys.replace(secrets, none);
    assert!(!accepts(&token) && accepts(&newer));
}

#[test]
fn a_credential_reads_back_from_its_line() {
    let credential = secrets().credential(Role::Write, "shop");
    let read: Credential = format!(" {}\n", *credential.line()).parse().unwrap();
    assert_eq!(read, credential);
    assert_eq!((read.role(), read.name(), read.secret()), (Role::Write, "shop", 1));
    assert_ne!(read, secrets().credential(Role::Read, "shop"));
}

#[test]
fn a_text_that_is_no_credential_is_refused_with_the_reason() {
    let line = secrets().credential(Role::Write, "shop").line().to_string();
    let error = |text: &str| text.parse::<Credential>().unwrap_err();
    for no_credential in ["", "secret", "dkvs2.write.shop.1.x", &line[1..], GOLDEN_SECRET] {
        assert_eq!(error(no_credential), CredentialError::Shape, "{no_credential}");
    }
    assert_eq!(error(&line.replace("write", "root")), CredentialError::Role);
    assert_eq!(error(&line.replace("write", "server")), CredentialError::Role);
    assert_eq!(error(&line.replace("shop", "")), CredentialError::Name);
    assert_eq!(error(&line.replace("shop", "the shop")), CredentialError::Name);
    assert_eq!(error(&line.replace("shop", &"s".repeat(33))), CredentialError::Name);
    assert_eq!(error(&line.replace("write", "admin")), CredentialError::Damaged);
    assert_eq!(error(&line.replace(".1.", ".01.")), CredentialError::Damaged);
    assert_eq!(error(&line.replace(".1.", ".65536.")), CredentialError::Damaged);
    assert_eq!(error(&line[..line.len() - 1]), CredentialError::Damaged);
}

#[test]
fn neither_debug_nor_errors_show_a_key() {
    let secrets = secrets();
    let credential = secrets.credential(Role::Write, "shop");
    let line = credential.line().to_string();
    let shown = &line[line.len() - SHOWN_LEN..];
    let keys = Keys::server(secrets, BTreeSet::from(["eve".into()]));
    let shows = [
        format!("{credential:?}"),
        format!("{keys:?}"),
        line[..line.len() - 1].parse::<Credential>().unwrap_err().to_string(),
        error(&format!("1 {}", &shown[1..])),
    ];
    assert_eq!(shows[0], "Credential(write shop, secret 1)");
    for text in shows {
        assert!(!text.contains(&shown[1..9]) && !text.contains("0, 1, 2"), "{text}");
    }
}

#[test]
fn a_file_of_secrets_reads_back_in_its_order() {
    let mut secrets = secrets();
    assert_eq!(secrets.add([7; KEY_LEN]), Some(2));
    assert!(secrets.use_first(2) && !secrets.use_first(3));
    let read = Secrets::parse(&secrets.text(), "cluster.key").unwrap();
    assert_eq!(read.numbers().collect::<Vec<_>>(), [2, 1]);
    let credential = |secrets: &Secrets| secrets.credential(Role::Read, "web");
    assert_eq!(credential(&read), credential(&secrets));
    assert_eq!(credential(&read).secret(), 2);
    assert_eq!(read.credential_of(Role::Read, None, "web", 1), Some(credential(&self::secrets())));
}

#[test]
fn the_first_secret_comes_beside_callers_without_one() {
    let mut secrets = Secrets::beside_open([7; KEY_LEN]);
    let keys = Keys::server(secrets.clone(), BTreeSet::new());
    let shop = secrets.credential(Role::Write, "shop");
    assert_eq!((shop.secret(), keys.own()), (1, Credential::open()));
    assert!(keys.is_open() && keys.accepts(&shop) && keys.accepts(&Credential::open()));
    assert_eq!(keys.accepted(Role::Read, None, "shop", 0), None, "nobody has a name without a secret");
    assert!(!secrets.drop_unused(1), "it is the only one");
    assert!(secrets.use_first(1));
    let mut read = Secrets::parse(&secrets.text(), "cluster.key").unwrap();
    assert_eq!(read.numbers().collect::<Vec<_>>(), [1, 0]);
    keys.replace(read.clone(), BTreeSet::new());
    assert!(keys.is_open() && keys.own().secret() == 1 && keys.allow(&Credential::open()));
    assert!(read.drop_unused(0));
    keys.replace(read, BTreeSet::new());
    assert!(!keys.is_open() && keys.accepts(&shop) && !keys.accepts(&Credential::open()));
    assert!(error("0 open").contains("has no secret"));
}

#[test]
fn a_secret_in_use_is_not_dropped_and_its_number_is_not_used_again() {
    let mut secrets = secrets();
    secrets.add([7; KEY_LEN]);
    secrets.add([8; KEY_LEN]);
    assert!(!secrets.drop_unused(1) && !secrets.drop_unused(9));
    assert!(secrets.use_first(3) && secrets.drop_unused(1));
    assert_eq!(secrets.numbers().collect::<Vec<_>>(), [3, 2]);
    assert_eq!(secrets.add([9; KEY_LEN]), Some(4));
    while secrets.add([1; KEY_LEN]).is_some() {}
    assert!(Secrets::parse(&secrets.text(), "cluster.key").is_ok(), "no more than a server accepts");
}

#[test]
fn a_wrong_file_is_refused_with_its_line_and_the_remedy() {
    let good = GOLDEN_SECRET;
    assert_eq!(error("# nothing\n"), "cluster.key has no secret: dkvs-server keygen > cluster.key");
    let expected = "cluster.key, line 3: an earlier line has the same number";
    assert_eq!(error(&format!("\n{good}\n{good}")), expected);
    for no_secret in ["secret", "0 x", "-1 x", "70000 x"] {
        let expected = "cluster.key, line 1: a line must have a number from 1 to 65535, a space and a secret";
        assert_eq!(error(no_secret), expected, "{no_secret}");
    }
    assert!(error(&good[..good.len() - 4]).contains("line 1: the secret is incomplete"));
}

#[test]
fn a_file_that_others_can_read_is_refused() {
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::PermissionsExt;

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("cluster.key");
    assert!(Secrets::read(&path).err().unwrap().to_string().starts_with("cannot read the secrets in "));
    write(&path, &*secrets().text()).unwrap();
    let read = |mode| {
        set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        Secrets::read(&path).map(|secrets| secrets.numbers().collect::<Vec<_>>())
    };
    for mode in [0o600, 0o400] {
        assert_eq!(read(mode).unwrap(), [1]);
    }
    for mode in [0o644, 0o604, 0o620] {
        let error = read(mode).unwrap_err().to_string();
        assert!(error.contains(&format!("(its mode is {mode:o}): chmod 600 ")), "{error}");
    }
}

#[test]
fn a_server_accepts_the_credentials_of_its_secrets_but_for_revoked_names() {
    let mut secrets = secrets();
    let old = secrets.credential(Role::Write, "shop");
    secrets.add([7; KEY_LEN]);
    secrets.use_first(2);
    let (new, eve) = (secrets.credential(Role::Write, "shop"), secrets.credential(Role::Admin, "eve"));
    let stranger = Secrets::new([9; KEY_LEN]).credential(Role::Write, "shop");
    let server = Keys::server(secrets, BTreeSet::from(["eve".into()]));
    let accepts = |credential: &Credential| server.accepts(credential);
    assert!(accepts(&old) && accepts(&new) && accepts(&server.own()));
    assert!(!accepts(&eve) && !accepts(&stranger) && !accepts(&Credential::open()));
    let open = Keys::open();
    assert!(open.accepts(&Credential::open()) && !open.accepts(&new));
    assert!(!Keys::client(new.clone()).accepts(&new));
}

fn role() -> impl Strategy<Value = Role> {
    prop::sample::select(&[Role::Monitor, Role::Read, Role::Write, Role::Admin][..])
}

proptest! {
    #[test]
    fn every_credential_reads_back_and_no_change_of_its_line_does(
        (secret, role, name) in (any::<[u8; KEY_LEN]>(), role(), "[A-Za-z0-9_-]{1,32}"),
        at in any::<Index>(),
        other in any::<char>(),
    ) {
        let credential = Secrets::new(secret).credential(role, &name);
        let line = credential.line();
        prop_assert_eq!(line.parse::<Credential>().unwrap(), credential);
        let mut changed: Vec<char> = line.chars().collect();
        let at = at.index(changed.len());
        prop_assume!(changed[at] != other);
        changed[at] = other;
        let changed: String = changed.into_iter().collect();
        prop_assert!(changed.parse::<Credential>().is_err(), "{}", changed);
    }

    #[test]
    fn any_text_is_survived(text in any::<String>()) {
        let _ = text.parse::<Credential>();
        let _ = Secrets::parse(&text, "cluster.key");
    }

    #[test]
    fn different_holders_have_different_keys(
        a in (role(), "[a-z]{1,3}"),
        b in (role(), "[a-z]{1,3}"),
    ) {
        prop_assume!(a != b);
        let secrets = secrets();
        let key = |(role, name): &(Role, String)| *secrets.credential(*role, name).key();
        prop_assert_ne!(key(&a), key(&b));
    }
}

#[test]
fn a_name_is_revoked_in_any_case() {
    let secrets = Secrets::new([7; KEY_LEN]);
    let keys = Keys::server(secrets.clone(), ["Shop".to_owned()].into());
    let accepts = |name| keys.accepts(&secrets.credential(Role::Write, name));
    assert_eq!(["shop", "Shop", "SHOP", "shop2"].map(accepts), [false, false, false, true]);
}

#[test]
fn revoked_names_only_grow_up_to_their_limit() {
    let keys = Keys::server(secrets(), ["shop".to_owned()].into());
    keys.replace(secrets(), ["blog".to_owned()].into());
    assert_eq!(keys.revoke(&["Eve".into(), "(door)".into()]), Ok(()));
    assert_eq!(keys.revoked(), ["blog", "eve", "shop"]);
    let many = Vec::from_iter((2..REVOKED_NAMES_MAX).map(|number| format!("client-{number}")));
    assert_eq!((keys.revoke(&many), keys.revoked().len()), (Err(TooManyRevoked), 3));
    assert_eq!((keys.revoke(&many[1..]), keys.revoked().len()), (Ok(()), REVOKED_NAMES_MAX));
}

#[test]
fn secrets_and_credentials_are_read_however_they_were_saved() {
    let secrets = Secrets::beside_open([7; KEY_LEN]);
    let text = secrets.text();
    for saved in [format!("\u{feff}{}", *text), text.replace('\n', "\r"), text.replace(' ', "\t")] {
        assert_eq!(Secrets::parse(&saved, "key").unwrap().text(), text);
    }
    let credential = secrets.credential(Role::Read, "shop");
    let line = credential.line();
    for saved in [format!("\u{feff}{}\r\n", *line), format!("\"{}\"", *line)] {
        assert_eq!(saved.parse(), Ok(credential.clone()));
    }
    let mistaken = Secrets::parse(&line, "key").map(drop).unwrap_err().to_string();
    assert!(mistaken.contains("the credential of a client"), "{mistaken}");
}
