//! The client against a server on loopback that follows a script.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use proptest::prelude::*;
use rusty_s3::UrlStyle;

use super::*;

const GOOGLE: &str = "xmlns='http://doc.s3.amazonaws.com/2006-03-01'";

/// In a script: the server keeps the connection open, and sends nothing.
const SILENCE: &str = "silence";

fn reply(status: u16, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nETag: t\r\nContent-Length: {length}\r\n\r\n{body}")
}

fn error(status: u16, code: &str) -> String {
    reply(
        status,
        &format!("<Error><Code>{code}</Code><Message>No.</Message><Token-0>hidden</Token-0></Error>"),
    )
}

fn page(fields: &str) -> String {
    reply(200, &format!("<?xml version='1.0'?><ListBucketResult {GOOGLE}>{fields}</ListBucketResult>"))
}

fn object(key: &str) -> String {
    format!("<Contents><Key>{key}</Key><Generation>1</Generation><Size>7</Size></Contents>")
}

fn result(name: &str, field: &str) -> String {
    reply(200, &format!("\n <{name}Result {GOOGLE}><{field}>1</{field}></{name}Result>"))
}

/// A client whose server sends these replies in turn, and the heads of the requests that it gets.
fn scripted(replies: Vec<String>) -> (S3Client, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let (sender, heads) = channel();
    std::thread::spawn(move || {
        let mut silent = Vec::new();
        for reply in replies {
            let (mut stream, mut head) = (BufReader::new(listener.accept().unwrap().0), String::new());
            while stream.read_line(&mut head).unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            stream.read_exact(&mut vec![0; length.map_or(0, |length| length.parse().unwrap())]).unwrap();
            let _ = sender.send(head);
            match reply.as_str() {
                SILENCE => silent.push(stream),
                _ => stream.get_mut().write_all(reply.as_bytes()).unwrap(),
            }
        }
    });
    let target = S3Target {
        bucket: Bucket::new(url, UrlStyle::Path, "b", "r").unwrap(),
        credentials: Credentials::new("a", "s"),
        prefix: "my site/".into(),
        ca_file: None,
        skip_verify: false,
        timeout: Duration::from_secs(60),
    };
    (S3Client::new(target).unwrap(), heads)
}

#[tokio::test]
async fn a_listing_is_read_to_its_last_page_in_any_namespace() {
    let more = |token| {
        format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>")
    };
    let (client, heads) = scripted(vec![
        page(&format!("<EncodingType>url</EncodingType>{}{}", object("my+site/b%2B"), more("1+="))),
        page(&(object("my site/folder/") + &more("2"))),
        reply(200, &format!("<ListBucketResult>{}</ListBucketResult>", object("my site/a&amp;+"))),
    ]);
    let expected = ["a&+", "b+"].map(|name| Object { name: name.into(), size: 7 });
    assert_eq!(client.list().await.unwrap(), expected);
    assert!(heads.iter().nth(1).unwrap().contains("continuation-token=1%2B%3D&"));
    for (replies, expected) in [
        (vec![page("<IsTruncated>true</IsTruncated>")], "cut off"),
        (vec![page(&more("1")), page(&more("2")), page(&more("1"))], "repeats a page"),
        (vec![page(&object("other/a"))], "not in the folder"),
        (vec![reply(200, "<html/>")], "not an S3 listing"),
    ] {
        let error = scripted(replies).0.list().await.unwrap_err();
        assert!(format!("{error:#}").contains(expected), "{error:#}");
    }
}

#[tokio::test]
async fn a_listing_of_the_first_version_continues_after_a_marker() {
    let truncated = |rest: &str| page(&format!("<IsTruncated>true</IsTruncated>{rest}"));
    let (client, heads) = scripted(vec![
        truncated(&object("my site/a")),
        truncated("<EncodingType>url</EncodingType><NextMarker>my+site/b/</NextMarker>"),
        page(&object("my site/c")),
    ]);
    assert_eq!(client.list().await.unwrap(), ["a", "c"].map(|name| Object { name: name.into(), size: 7 }));
    for (head, marker) in heads.iter().skip(1).zip(["marker=my%20site%2Fa&", "marker=my%20site%2Fb%2F&"]) {
        assert!(head.contains(marker), "{head}");
    }
}

#[tokio::test]
async fn a_connection_that_falls_silent_is_replaced() {
    let (mut client, _) = scripted(vec![reply(200, "1"), SILENCE.into(), reply(200, "2")]);
    client.get("a", None).await.unwrap();
    client.target.timeout = Duration::from_secs(3);
    assert_eq!(client.get("a", None).await.unwrap().unwrap(), "2");
}

#[tokio::test]
async fn only_errors_that_may_pass_are_retried() {
    let cut_off = reply(200, "whole").replace("whole", "wh");
    for first in
        [error(503, "SlowDown"), reply(429, ""), error(400, "RequestTimeout"), cut_off, String::new()]
    {
        let (client, _) = scripted(vec![first.clone(), reply(200, "whole")]);
        assert_eq!(client.get("a", None).await.unwrap().unwrap(), "whole", "{first}");
    }
    for (first, expected) in [
        (
            error(400, "ExpiredToken"),
            "ExpiredToken: No; check this machine's clock, and --etcd-s3-session-token",
        ),
        (error(404, "NoSuchBucket"), "NoSuchBucket: No; create it, or check --etcd-s3-bucket"),
        (error(501, "NotImplemented"), "NotImplemented: No"),
        (error(507, "XMinioStorageFull"), "XMinioStorageFull: No"),
        (
            error(301, "PermanentRedirect").replace("ETag: t", "x-amz-bucket-region: eu-west-1"),
            "PermanentRedirect: No; set --etcd-s3-region=eu-west-1",
        ),
        (
            reply(404, "<html>hidden</html>"),
            "the server responded with 404 Not Found, and no S3 error; check --etcd-s3-endpoint",
        ),
    ] {
        let error = scripted(vec![first, reply(200, "whole")]).0.get("a", None).await.unwrap_err();
        assert_eq!(format!("{error:#}"), format!("downloading s3://b/my site/a: {expected}"));
    }
}

#[tokio::test]
async fn every_upload_has_a_checksum_and_a_late_failure_is_retried() {
    let (client, heads) = scripted(vec![
        reply(200, ""),
        result("InitiateMultipartUpload", "UploadId"),
        reply(200, ""),
        reply(200, ""),
        error(200, "InternalError"),
        result("CompleteMultipartUpload", "ETag"),
    ]);
    client.put("small", "abc".into()).await.unwrap();
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&[&vec![0; upload::PART_BYTES][..], b"abc"].concat()).unwrap();
    tokio::spawn(async move { client.upload(file.path(), "large").await }).await.unwrap().unwrap();
    // The MD5 of "abc", from RFC 1321.
    let has_checksum = heads.try_iter().map(|head| head.contains("content-md5: kAFQmDzST7DWlj99KOF/cg=="));
    assert_eq!(Vec::from_iter(has_checksum), [true, false, false, true, false, false]);
}

#[tokio::test]
async fn an_upload_whose_confirmation_is_lost_counts_if_the_object_exists() {
    let size = upload::PART_BYTES + 1;
    for (listed, is_uploaded) in [(size, true), (7, false)] {
        let (client, heads) = scripted(vec![
            result("InitiateMultipartUpload", "UploadId"),
            reply(200, ""),
            reply(200, ""),
            String::new(),
            error(404, "NoSuchUpload"),
            page(&object("my site/large").replace('7', &listed.to_string())),
            reply(204, ""),
        ]);
        assert_eq!(client.put("large", vec![0; size].into()).await.is_ok(), is_uploaded);
        assert_eq!(heads.try_iter().any(|head| head.starts_with("DELETE")), !is_uploaded);
    }
}

#[test]
fn an_object_has_at_most_ten_thousand_parts() {
    for (size, parts) in
        [(9_u64 << 20, 2), (80_000 << 20, 10_000), ((80_000 << 20) + 1, 10_000), (5 << 40, 10_000)]
    {
        assert_eq!(size.div_ceil(upload::part_bytes(size)), parts, "{size}");
    }
}

#[tokio::test]
async fn what_servers_do_differently_gives_one_result() {
    for range in [reply(206, "bc"), reply(200, "abcd")] {
        let (client, heads) = scripted(vec![range]);
        assert_eq!(client.get("a", Some(1..3)).await.unwrap().unwrap(), "bc");
        assert!(heads.recv().unwrap().contains("range: bytes=1-2"));
    }
    let (client, _) = scripted(vec![error(416, "InvalidRange")]);
    assert_eq!(client.get("a", Some(9..10)).await.unwrap().unwrap(), "");
    let (client, _) = scripted(vec![error(404, "NoSuchKey"); 2]);
    assert_eq!(client.get("a", None).await.unwrap(), None);
    client.delete("a").await.unwrap();
    let (client, heads) =
        scripted(vec![error(412, "PreconditionFailed"), error(501, "NotImplemented"), reply(200, "")]);
    for _ in 0..2 {
        client.put_if_absent("a", "x".into()).await.unwrap();
    }
    let is_conditional = heads.try_iter().map(|head| head.contains("if-none-match: *"));
    assert_eq!(Vec::from_iter(is_conditional), [true, true, false]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_key_is_listed_and_no_part_of_a_listing_parses(key in ".{0,19}[^/]", cut in any::<prop::sample::Index>()) {
        let encoded = percent_encoding::utf8_percent_encode(&key, percent_encoding::NON_ALPHANUMERIC);
        let xml = format!(
            "<ListBucketResult><EncodingType>url</EncodingType><Contents><Key>{encoded}</Key><Size>1</Size>\
             </Contents></ListBucketResult>"
        );
        prop_assert_eq!(&response::parse_listing(xml.as_bytes(), "").unwrap().objects[0].name, &key);
        prop_assert!(response::parse_listing(&xml.as_bytes()[..cut.index(xml.len())], "").is_err());
    }
}
