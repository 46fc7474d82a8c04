//! The live page has room for the data, on a laptop and on a phone.

use serde_json::json;

use super::browser::has_browser;
use super::data_tier2::Site;

const FIELD_NAMES: &str = "#value td:first-child .bytes";

#[tokio::test]
async fn a_failed_job_shows_all_its_fields_on_a_laptop() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    // The server cuts a value of this length, unless the page asks for all of it.
    let trace = format!("Error: <img src=x>{}", "\n    at send (C:\\new\\mail.js:2:44)".repeat(200));
    let stacktrace = json!([trace]).to_string();
    let data = json!({ "lines": Vec::from_iter(0..100) }).to_string();
    site.run("SELECT 16").await;
    site.run("HSET job atm 3 ats 3 delay 0 priority 0 name receipt failedReason rejected").await;
    site.run("HSET job timestamp 1799144625061 processedOn 1799144626582 finishedOn 1799144626604").await;
    let opts = br#"{"attempts":3,"id":12345678901234567890}"#;
    site.call(&[
        b"HSET",
        b"job",
        b"stacktrace",
        stacktrace.as_bytes(),
        b"opts",
        opts,
        b"data",
        data.as_bytes(),
    ])
    .await;

    let mut page = site.page_at("?db=16#job");
    page.resize(1366, 768);
    page.wait_for_text("#shown", "12 fields");
    assert_eq!(
        page.texts(FIELD_NAMES).join(" "),
        "name failedReason atm ats delay finishedOn priority processedOn timestamp data opts stacktrace"
    );
    let hidden = format!(
        "[...document.querySelectorAll({FIELD_NAMES:?})].filter(name => {{ const box = name.getBoundingClientRect(); \
         return !name.contains(document.elementFromPoint(box.left + 1, box.bottom - 1)) }}).map(name => \
         name.textContent)"
    );
    assert_eq!(page.value(&hidden), json!([]));
    let values = page.texts("#value .json");
    assert_eq!(values[1], r#"{"attempts": 3, "id": 12345678901234567890}"#);
    assert!(
        values[2].starts_with("[\n  \"Error: <img src=x>\n      at send (C:\\\\new\\\\mail.js:2:44)\n"),
        "{}",
        values[2]
    );
    page.click("#value .json .link");
    page.wait_for_text("#value .json", "99\n  ]\n}");
    assert_eq!(page.value("document.images.length"), 0);

    page.resize(390, 844);
    assert_eq!(page.value("document.documentElement.scrollWidth"), 390);
    assert_eq!(page.value("$('value').scrollWidth <= $('value').clientWidth"), true);
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_large_payload_spoils_neither_its_layout_nor_the_stack_trace() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let data = json!({ "photo": "x".repeat(600_000) }).to_string();
    let stacktrace =
        format!(r#"["f\u00fcr \u202e{}\nlast line"]"#, r"\n    at send (mail.js:2:44)".repeat(200));
    site.run("SELECT 16").await;
    site.call(&[b"HSET", b"job", b"data", data.as_bytes(), b"stacktrace", stacktrace.as_bytes()]).await;
    let mut page = site.page_at("?db=16#job");
    page.wait_for_text("#shown", "2 fields");
    let values = page.texts("#value .json");
    assert!(values[0].starts_with("{\n  \"photo\": \"xxx") && values[0].ends_with("more"), "{}", values[0]);
    assert!(values[1].contains(r"für \u202e") && values[1].contains("last line"), "{}", values[1]);
    page.assert_no_script_errors();
}

#[tokio::test]
async fn the_foot_of_the_panes_stays_in_view_when_the_spaces_take_two_lines() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    for db in 16..28 {
        site.run(&format!("SELECT {db}; SET k v")).await;
    }
    let mut page = site.page_at("?db=16#k");
    page.resize(1366, 768);
    page.wait_for_text("#spaces", "Database 27");
    page.wait_for("document.querySelector('.spaces').offsetHeight > 60");
    page.wait_for("$('opened').getBoundingClientRect().bottom <= innerHeight");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_long_key_takes_one_line_and_keeps_its_end() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let session = ":1:django.contrib.sessions.cachek3v0x8q2m5n7b1c9z4l6j8h0g2f4d6s8";
    site.run(&format!("SELECT 16; SET {session} v EX 1209600; SET short v")).await;
    let mut page = site.page_at("?db=16");
    page.wait_for_texts("#keys .bytes", &[session, "short"]);
    for (width, height) in [(1366, 768), (390, 844)] {
        page.resize(width, height);
        assert_eq!(
            page.value("$('keys').rows[0].offsetHeight"),
            page.value("$('keys').rows[1].offsetHeight")
        );
        let shows_end = "{ const name = document.querySelector('#keys .bytes'); \
             name.lastElementChild.getBoundingClientRect().right <= name.closest('td').getBoundingClientRect().right }";
        assert_eq!(page.value(shows_end), true, "at {width}");
    }
    page.assert_no_script_errors();
}
