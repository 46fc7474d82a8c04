//! A client of K2V, Garage's API for items. It signs each request with AWS Signature Version 4.

use std::net::SocketAddrV4;
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use memchr::memmem;
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256};
use serde_json::{Value, json};

use crate::http_client::HttpClient;
use crate::load::Data;
use crate::process::output;
use crate::ranges::{Sorted, VALUE};

pub(super) const BUCKET: &str = "bench";
pub(super) const REGION: &str = "garage";
pub(super) const KEY_ID: &str = "GK000000000000000000000001";

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";

/// Garage then need not hash the body.
const PAYLOAD: &str = "UNSIGNED-PAYLOAD";

pub(super) struct K2v {
    http: HttpClient,
    /// The time in all signatures.
    time: String,
    scope: String,
    signing_key: hmac::Key,
    /// The value of all items, in Base64.
    value: String,
}

impl K2v {
    pub(super) async fn open(server: SocketAddrV4, secret: &str) -> Result<Self> {
        let date = output(Command::new("date").args(["-u", "+%Y%m%dT%H%M%SZ"]), Duration::ZERO)?;
        let time = str::from_utf8(&date.stdout)?.trim_end().to_owned();
        let (day, _) = time.split_once('T').context("date prints no time")?;
        let scope = format!("{day}/{REGION}/k2v/aws4_request");
        let mut signing_key = hmac::Key::new(HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        for part in scope.split('/') {
            signing_key = hmac::Key::new(HMAC_SHA256, hmac::sign(&signing_key, part.as_bytes()).as_ref());
        }
        let http = HttpClient::open(server).await?;
        Ok(Self { http, time, scope, signing_key, value: BASE64_STANDARD.encode(&*VALUE) })
    }

    async fn post(&self, query: &str, body: Value) -> Result<Bytes> {
        let Self { http, time, scope, signing_key, .. } = self;
        let signed = format!("host:{}\nx-amz-content-sha256:{PAYLOAD}\nx-amz-date:{time}\n", http.server);
        let canonical = format!("POST\n/{BUCKET}\n{query}\n{signed}\n{SIGNED_HEADERS}\n{PAYLOAD}");
        let hash = hex(digest(&SHA256, canonical.as_bytes()).as_ref());
        let signature = hmac::sign(signing_key, format!("{ALGORITHM}\n{time}\n{scope}\n{hash}").as_bytes());
        let headers = format!(
            "x-amz-content-sha256: {PAYLOAD}\r\nx-amz-date: {time}\r\nauthorization: {ALGORITHM} \
             Credential={KEY_ID}/{scope},SignedHeaders={SIGNED_HEADERS},Signature={}\r\n",
            hex(signature.as_ref())
        );
        http.ask(&format!("POST /{BUCKET}?{query}"), &headers, &body.to_string()).await
    }
}

impl Sorted for K2v {
    async fn put_many(&self, partition: &str, numbers: Range<u32>) -> Result<()> {
        let item = |number| json!({ "pk": partition, "sk": Data::key(number), "ct": null, "v": self.value });
        self.post("", numbers.map(item).collect()).await.map(drop)
    }

    async fn count_right(&self, partition: &str, numbers: Range<u32>) -> Result<usize> {
        let search =
            json!([{ "partitionKey": partition, "start": Data::key(numbers.start), "limit": numbers.len() }]);
        Ok(memmem::find_iter(&self.post("search=", search).await?, &self.value).count())
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}
