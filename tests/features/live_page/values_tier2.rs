//! The live page shows what is stored: all of it, and unchanged.

use serde_json::json;

use super::browser::{Page, has_browser};
use super::data_tier2::Site;
use super::downloads_tier2::open;
use super::finding_tier2::numbered;

/// Clicks each "more" of the opened key until none is left, and returns the text of its view.
fn unfolded(page: &mut Page) -> String {
    page.wait_for_text("#shown", "Read at");
    page.value(
        "for (let more; more = [...$('value').querySelectorAll('.link')].find(link => link.textContent[0] === '…');) \
         more.click()",
    );
    page.texts("#value").concat()
}

#[tokio::test]
async fn only_json_is_laid_out_wherever_it_stands_or_is_cut() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let line = r#"{"level":"error"} payment of 1 200 EUR failed;"#;
    let job = json!({ "to": "x".repeat(100) }).to_string();
    site.run("SELECT 16").await;
    site.call(&[b"SET", b"string", line.repeat(2_000).as_bytes()]).await;
    site.call(&[b"RPUSH", b"list", line.repeat(200).as_bytes()]).await;
    site.call(&[b"ZADD", b"zset", b"1", job.as_bytes()]).await;
    site.call(&[b"SADD", b"set", job.as_bytes()]).await;
    site.put("items/room/a", job.as_bytes());
    let page = &mut site.page();

    for key in ["string", "list"] {
        open(page, "16", key);
        assert!(unfolded(page).contains(&line.repeat(200)), "{key}");
    }
    for (space, key) in [("items", "room"), ("16", "zset"), ("16", "set")] {
        open(page, space, key);
        assert!(unfolded(page).contains("{\n  \"to\": \"xxx"), "{key}");
    }
    page.click("#value .link");
    page.wait_for_texts("#value .bytes", &[&job]);

    let document = json!(r#"[{"a b": [true, -1.5e+3, {}, [ ]], "c\"": {"d": null}}, "\u00fc"]"#);
    let misjudged = format!(
        "[...{document}].map((_, end) => {document}.slice(0, end + 1)).filter(start => !jsonText({{ start }}))"
    );
    assert_eq!(page.value(&misjudged), json!([]));
    for start in [r#"{"a":1} x"#, r#"{"a":1}{"a""#, r#"{"a":1 200"#, r#"["a" "b"#, "[INFO] x"] {
        assert_eq!(page.value(&format!("jsonText({})", json!({ "start": start }))), json!(null), "{start}");
    }
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_long_element_of_any_kind_can_be_read_to_its_end() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let job = format!("{}end", "x".repeat(5_000));
    let fields = numbered(70, " ", |field| format!("f{field} v"));
    site.run(&format!("SELECT 16; RPUSH list {job}; ZADD zset 1 {job}; SADD set {job}")).await;
    site.run(&format!("XADD stream * {fields} job {job}")).await;
    site.put("items/room/a", job.as_bytes());
    let photo = format!("{}end", "x".repeat(1_100_000));
    site.call(&[b"RPUSH", b"photos", photo.as_bytes(), photo.as_bytes(), b"last"]).await;
    let page = &mut site.page();

    for (space, key) in [("16", "list"), ("16", "zset"), ("16", "set"), ("16", "stream"), ("items", "room")] {
        open(page, space, key);
        assert!(unfolded(page).contains(&job), "{key}");
    }
    // Long elements make the pages shorter.
    open(page, "16", "photos");
    page.wait_for_text("#shown", "1 element so far");
    page.click("#more-value");
    page.wait_for_text("#shown", "3 elements ·");
    assert_eq!(unfolded(page).matches(&photo).count(), 2);
    page.assert_no_script_errors();
}

#[tokio::test]
async fn names_and_times_read_as_people_write_them() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let hebrew = "שלום עולם זהו שם ארוך מאוד";
    let emoji = "❤️ 👨‍👩‍👧 1️⃣";
    site.run("SELECT 16").await;
    site.call(&[b"SET", hebrew.as_bytes(), b"v"]).await;
    site.call(&[b"SET", "❤️".as_bytes(), format!("{emoji} a\u{fe0f}").as_bytes()]).await;
    let page = &mut site.page();

    page.find("16", "שלום");
    page.wait_for_texts("#keys .bytes", &[hebrew]);
    let lefts = page.value(
        "{ const texts = document.createTreeWalker($('keys').querySelector('.bytes'), NodeFilter.SHOW_TEXT); \
         const lefts = []; const letter = new Range(); \
         while (texts.nextNode()) for (let place = 0; place < texts.currentNode.length; place++) { \
         letter.setStart(texts.currentNode, place); letter.setEnd(texts.currentNode, place + 1); \
         lefts.push(Math.round(letter.getBoundingClientRect().left)) } lefts }",
    );
    let lefts: Vec<i32> = serde_json::from_value(lefts).unwrap();
    assert!(lefts.len() == hebrew.chars().count() && lefts.iter().rev().is_sorted(), "{lefts:?}");

    page.find("16", "❤️");
    page.wait_for_text("#shown", "Read at");
    assert_eq!(page.texts("#name, #value .bytes"), ["❤️", &format!(r"{emoji} a\u{{fe0f}}")]);

    assert_eq!(
        page.value("[59, 89, 3599.6, 5340, 7199, 216000].map(seconds => time(1000 * seconds))"),
        json!(["59 s", "1 min 29 s", "1 h", "1 h 29 min", "2 h", "2 days 12 h"])
    );
    page.assert_no_script_errors();
}

/// Stores a value in each kind of collection, and returns the spaces and names of these keys.
async fn store_in_collections(site: &mut Site, value: &str) -> [(&'static str, &'static str); 6] {
    site.run(&format!("SELECT 16; HSET paged {}", numbered(300, " ", |field| format!("f{field} v")))).await;
    let commands = [
        "RPUSH list",
        "SADD set",
        "HSET hash error",
        "HSET hash trace",
        "HSET paged a",
        "XADD stream * error",
    ];
    for command in commands {
        site.call(&Vec::from_iter(command.split(' ').chain([value]).map(str::as_bytes))).await;
    }
    site.put("items/room/a", value.as_bytes());
    [("16", "list"), ("16", "set"), ("16", "hash"), ("16", "paged"), ("16", "stream"), ("items", "room")]
}

/// Opens a key, and reads all its pages.
fn open_whole(page: &mut Page, space: &str, key: &str) {
    open(page, space, key);
    page.wait_for_text("#shown", "Read at");
    while page.value("$('more-value').hidden") == false {
        page.click("#more-value");
        page.wait_for_text("#shown", "Read at");
    }
}

#[tokio::test]
async fn json_in_any_collection_can_be_shown_as_it_is_stored() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let keys = store_in_collections(&mut site, r#"{"id":7,"to":"Jos\u00e9 <img>"}"#).await;
    let page = &mut site.page();
    for (space, key) in keys {
        open_whole(page, space, key);
        page.wait_for_text("#value", r#"{"id": 7, "to": "José <img>"}"#);
        assert_eq!(
            page.texts("#value td:last-child .link").first().map(String::as_str),
            Some("Raw"),
            "{key}"
        );
        page.click("#value td:last-child .link");
        page.wait_for_text("#value", r#"{"id":7,"to":"Jos\\u00e9 <img>"}"#);
        assert_eq!(page.value("document.images.length"), 0);
    }
    page.assert_no_script_errors();
}

#[tokio::test]
async fn text_in_any_collection_has_a_line_for_each_line() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let trace = numbered(18, "\r\n", |line| format!("\tat C:\\new:{line}"));
    let keys = store_in_collections(&mut site, &trace).await;
    let page = &mut site.page();
    // For each line of the first such value, this finds the height at which it stands.
    let tops = "{ const value = [...$('value').querySelectorAll('.bytes')].find(view => \
         view.textContent.includes('C:')); value.scrollIntoView(); const texts = document.createTreeWalker(value, \
         NodeFilter.SHOW_TEXT); const tops = []; const letter = new Range(); \
         while (texts.nextNode()) for (const { index } of texts.currentNode.data.matchAll(/C:/g)) { \
         letter.setStart(texts.currentNode, index); letter.setEnd(texts.currentNode, index + 1); \
         tops.push(Math.round(letter.getBoundingClientRect().top)) } tops }";
    for (space, key) in keys {
        open_whole(page, space, key);
        let tops: Vec<i32> = serde_json::from_value(page.value(tops)).unwrap();
        assert!(tops.len() >= 9 && tops.is_sorted_by(|upper, lower| upper < lower), "{key}: {tops:?}");
        assert_eq!(page.texts("#value .dense"), [""; 0], "{key}");
    }
    page.assert_no_script_errors();
}
