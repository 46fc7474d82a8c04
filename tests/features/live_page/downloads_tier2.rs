//! The live page saves values as files.

use serde_json::{Value, json};

use super::browser::{Page, has_browser};
use super::data_tier2::Site;
use super::finding_tier2::numbered;

/// Opens a page that keeps its last file in `saved`, in place of writing it to the disk.
fn page_with_files(site: &Site) -> Page {
    let mut page = site.page();
    page.value(
        "{ const files = new Map(); URL.createObjectURL = file => (files.set('blob:file', file), 'blob:file'); \
         HTMLAnchorElement.prototype.click = function () { \
         window.saved = { name: this.download, file: files.get(this.href) } }; 0 }",
    );
    page
}

/// Clicks a button, and returns the name and the bytes of the file.
fn download(page: &mut Page, button: &str) -> (Value, Vec<u8>) {
    page.value("window.saved = null");
    page.click(button);
    saved(page)
}

fn saved(page: &mut Page) -> (Value, Vec<u8>) {
    page.wait_for("saved");
    let bytes = page.value("saved.file.arrayBuffer().then(buffer => [...new Uint8Array(buffer)])");
    (page.value("saved.name"), serde_json::from_value(bytes).unwrap())
}

pub(super) fn open(page: &mut Page, space: &str, key: &str) {
    page.find(space, key);
    page.wait_for_texts("#name", &[key]);
}

/// Begins a download, and holds back its second page until `resume()`.
fn pause_download(page: &mut Page, key: &str) {
    open(page, "16", key);
    page.value(
        "{ const real = fetch; window.saved = window.resume = null; \
         fetch = (path, options) => !path.includes('cursor=') ? real(path, options) \
         : real(path, options).then(answer => new Promise(go => { fetch = real; resume = () => go(answer) })); 0 }",
    );
    page.click("#download");
    page.wait_for("resume");
}

fn download_json(page: &mut Page, space: &str, key: &str) -> Value {
    open(page, space, key);
    let (name, bytes) = download(page, "#download");
    assert_eq!(name, format!("{key}.json"));
    serde_json::from_slice(&bytes).unwrap()
}

#[tokio::test]
async fn a_string_is_saved_with_its_exact_bytes_under_a_safe_name() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let photo = Vec::from_iter((0..=255).cycle().take(300_000));
    site.run("SELECT 16").await;
    site.call(&[b"SET", b"../\xff/run.exe", &photo]).await;
    site.call(&[b"SET", b"..", b""]).await;
    site.put("keys/cart", &photo);
    site.put("keys/cart", b"tea\r\n");
    let page = &mut page_with_files(&site);

    open(page, "16", r"../\xff/run.exe");
    assert!(download(page, "#download") == (json!("xff_run.exe.bin"), photo.clone()));
    open(page, "16", "..");
    assert_eq!(download(page, "#download"), (json!("value.txt"), Vec::new()));

    open(page, "keys", "cart");
    assert_eq!(download(page, ".card:first-child .note .link"), (json!("cart.txt"), b"tea\r\n".to_vec()));
    assert!(download(page, ".card:last-child .note .link") == (json!("cart.bin"), photo));
    // The page does not follow a key of this size, so it still shows the siblings at their old places.
    site.put("keys/cart", b"milk");
    page.click(".card:last-child .note .link");
    page.wait_for_text("#downloaded", "cart.bin was not downloaded: the key changed");

    open(page, "16", "..");
    page.wait_for_text("#shown", "Read at");
    site.run("DEL ..; HSET .. field value").await;
    page.click("#download");
    page.wait_for_text("#downloaded", "value.txt was not downloaded: the key changed");
    page.click("#refresh");
    assert_eq!(page.texts("#downloaded"), [""]);
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_collection_is_saved_whole_or_the_page_says_why_not() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let long = "x".repeat(10_000);
    site.run(&format!("SELECT 16; RPUSH queue {} {long}", numbered(450, " ", |job| job.to_string()))).await;
    site.call(&[b"HSET", b"job", b"data", b"\xff\x00"]).await;
    site.run(&format!("XADD events 1-1 {}", numbered(70, " ", |field| format!("f{field} v")))).await;
    site.put("items/room/a", long.as_bytes());
    site.call(&[&[&b"RPUSH"[..], b"huge"][..], &vec![&b"x"[..]; 100_001]].concat()).await;
    let page = &mut page_with_files(&site);

    let mut rows = Vec::from_iter((0..450).map(|index| [index.to_string(), (index + 1).to_string()]));
    rows.push(["450".into(), long.clone()]);
    assert_eq!(
        download_json(page, "16", "queue"),
        json!({ "key": "queue", "kind": "list", "elements": rows })
    );
    assert_eq!(download_json(page, "16", "job")["elements"], json!([["data", { "base64": "/wA=" }]]));
    assert_eq!(download_json(page, "16", "events")["entries"][0]["fields"][69], json!(["f70", "v"]));
    assert_eq!(download_json(page, "items", "room")["items"][0]["values"][0]["value"], long);

    page.value("window.saved = null");
    open(page, "16", "huge");
    page.click("#download");
    page.wait_for_text(
        "#downloaded",
        "huge.json was not downloaded: the page saves at most 100,000 elements",
    );
    assert_eq!(page.value("saved"), Value::Null);
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_download_outlasts_its_view_and_new_entries_but_no_other_change() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run(&format!("SELECT 16; SET other v; RPUSH queue {}", ["a"; 450].join(" "))).await;
    site.run(&numbered(450, "; ", |id| format!("XADD events {id}-0 f v"))).await;
    let page = &mut page_with_files(&site);
    let finish = |page: &mut Page| {
        page.value("resume()");
        page.wait_for("!$('downloaded').textContent.includes('Downloading')");
        assert_eq!(page.value("saved !== null"), true, "{:?}", page.texts("#downloaded"));
        serde_json::from_slice::<Value>(&saved(page).1).unwrap()
    };

    pause_download(page, "queue");
    open(page, "16", "other");
    assert_eq!(finish(page)["elements"][449], json!(["449", "a"]));

    for (change, ids, message) in [
        ("XADD events 451-0 f v", 1..=450, "as events.json"),
        ("XTRIM events MINID 11", 11..=451, "without 10 entries"),
    ] {
        pause_download(page, "events");
        site.run(change).await;
        let file = finish(page);
        let found =
            Vec::from_iter(file["entries"].as_array().unwrap().iter().map(|entry| entry["id"].clone()));
        assert_eq!(found, Vec::from_iter(ids.map(|id| format!("{id}-0"))));
        page.wait_for_text("#downloaded", message);
    }

    // The second page has been read, and neither the size nor the first page changes. No key is open at the end.
    pause_download(page, "queue");
    site.run("LSET queue 300 b").await;
    page.click("#spaces [data-id=items]");
    page.value("resume()");
    page.wait_for_text("#downloaded", "queue.json was not downloaded: the key changed");
    assert_eq!(page.value("$('downloaded').checkVisibility() && saved"), Value::Null);
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_stream_is_saved_with_its_groups_or_the_page_says_what_is_left_out() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run("SELECT 16; XADD jobs 1-1 f v; XADD jobs 2-1 f v; XGROUP CREATE jobs mail 0").await;
    site.run("XREADGROUP GROUP mail ada COUNT 1 STREAMS jobs >; PEXPIREAT jobs 4102444800000").await;
    site.run(&numbered(101, "; ", |group| format!("XGROUP CREATE crowded g{group} 0 MKSTREAM"))).await;
    let page = &mut page_with_files(&site);

    let file = download_json(page, "16", "jobs");
    let group = json!({ "name": "mail", "consumers": 1, "pending": 1, "last_delivered": "1-1", "lag": 1 });
    assert_eq!(file["groups"], json!([group]));
    assert_eq!(file["expires_ms"], 4_102_444_800_000_u64);
    page.wait_for_text("#downloaded", "without the consumers and pending entries of its groups");

    assert_eq!(download_json(page, "16", "crowded")["groups_left_out"], 101);
    page.wait_for_text("#downloaded", "without its 101 groups");
    page.assert_no_script_errors();
}
