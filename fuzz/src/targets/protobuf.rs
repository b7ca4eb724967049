//! Fuzzes protobuf objects in upstream's envelope, the format of bodies and stored values.

use apimachinery::codec::protobuf::envelope;
use apimachinery::codec::{json, normal_form, protobuf};
use apiserver::storage::splice;

use super::{Kind, same};
use crate::{bounded, is_large};

pub fn run(bytes: &[u8]) {
    let Ok(opened) = envelope::unwrap(bytes) else { return };
    let again = envelope::wrap(opened.api_version, opened.kind, opened.raw);
    assert_eq!(envelope::unwrap(&again), Ok(opened));

    let schema = api::schema();
    let ty = Kind::of(opened.api_version, opened.kind).ty;
    let decoded = bounded(|| protobuf::decode(schema, ty, opened.raw));
    if is_large(bytes) {
        return;
    }
    // Transcoding goes from bytes to bytes, without a `Value`.
    let mut text = Vec::new();
    let transcoded = protobuf::to_json(schema, ty, opened.raw, &protobuf::Head::default(), &mut text);
    let mut spliced = Vec::new();
    splice::Message::new(opened.raw, 7).write(&mut spliced);

    let Ok(value) = decoded else { return };
    let layout = transcoded.expect("what is decoded is transcoded");
    assert_eq!(layout.metadata, None, "no version was given");

    let message = protobuf::encode(schema, ty, &value).expect("what was decoded is encoded");
    let (head, mut after) = (protobuf::Head::default(), Vec::new());
    let earlier = protobuf::TranscodedMessage { message: opened.raw, json: &text, parts: &layout.parts };
    protobuf::to_json_after(schema, ty, &message, &head, Some(earlier), &mut after).expect("just encoded");
    text.clear();
    protobuf::to_json(schema, ty, &message, &head, &mut text).expect("just encoded");
    assert_eq!(after, text, "what came before changes nothing");
    // Embedded JSON is passed through unchanged, not re-encoded.
    let (transcoded, _) = json::parse(&text).expect("JSON that was transcoded");
    let (written, _) = json::parse(&json::to_vec(schema, ty, &value)).expect("JSON that was written");
    assert!(same(&transcoded, &written), "transcoded {transcoded} and written {written}");

    let again = protobuf::decode(schema, ty, &message).expect("protobuf that was written is read");
    assert!(same(&again, &value), "{value} after a protobuf round trip is {again}");
    let mut normalized = value.clone();
    normal_form::normalize(schema, ty, &mut normalized)
        .expect("what was decoded has the types of its fields");
    assert_eq!(normalized, value, "decoded is normal");
    let read = json::decode(schema, ty, &text).expect("JSON that was written is read");
    assert_eq!(read.strict_error(), None);
    assert!(same(&read.value, &value), "{value} after a JSON round trip is {}", read.value);

    if value["metadata"].get("creationTimestamp").is_some() || value["metadata"]["name"].is_string() {
        let mut expect = value.clone();
        expect["metadata"]["resourceVersion"] = "7".into();
        spliced.clear();
        splice::Message::new(&message, 7).write(&mut spliced);
        let read = protobuf::decode(schema, ty, &spliced).expect("protobuf that was spliced is read");
        assert!(same(&read, &expect), "{expect} is spliced into {read}");
    }
}
