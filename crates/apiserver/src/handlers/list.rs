//! GET of a collection. The response concatenates the cached encodings of the objects.

use std::{
    collections::VecDeque,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    vec,
};

use apimachinery::{codec::protobuf::envelope, status::Status};
use bytes::Bytes;
use etcd::KeyValue;
use http::Response;
use http_body::Frame;
use http_body_util::BodyExt;
use jiff::Timestamp;
use tokio_util::sync::DropGuard;

use super::{
    Call,
    layout::Layout,
    table::{self, TableColumns},
    transform::ListMeta,
};
use crate::body::{Body, BoxError};
use crate::negotiation::{Format, Output, Transform};
use crate::network_peer;
use crate::options::ListOptions;
use crate::response::{self, Gzip};
use crate::storage::{
    ItemReader, METADATA_ONLY, Rows, Selection,
    list::Listing,
    metadata_only,
    splice::{self, Message},
};
use crate::{crd, flowcontrol, strategy};

/// Size of one response chunk. A large list is never in memory as a whole.
const CHUNK: usize = 128 * 1024;

pub(super) async fn list(call: &Call<'_>) -> Result<Response<Body>, Status> {
    let output = call.output()?;
    let mut options = ListOptions::parse(call.query, false)?;
    options.fields = strategy::resolve_fields(call.resource, options.fields)?;
    options.select_name(&call.info.name)?;
    let shape = Shape::new(call, output)?;
    if call.query.get("resourceVersion").is_none_or(str::is_empty) {
        call.server.admission.wait_for_charged_writes(call.resource, call.namespace()).await;
    }
    let found = find(call, &options).await?;
    call.server.storage.check_failed_keys(call.resource, &found.items)?;
    match call.peer_view {
        Some(_) => respond_with_peers(call, output, &found),
        None => respond(call, shape, output, found),
    }
}

fn respond_with_peers(call: &Call<'_>, output: Output, found: &Listing) -> Result<Response<Body>, Status> {
    let peer = |kv: &Arc<KeyValue>| {
        let object = call.server.storage.decode(call.resource, kv)?;
        Ok::<_, Status>(network_peer::reduce(&call.resource.kind, &object))
    };
    let items = found.items.iter().map(peer).collect::<Result<tree::List, _>>()?;
    let list = tree::json!({"kind": format!("{}List", call.resource.kind), "apiVersion": "v1",
        "metadata": ListMeta::of(found).to_value(), "items": items});
    Ok(response::value(200, &list, output))
}

/// Lists the matching objects, in the resource's version.
pub(super) async fn find(call: &Call<'_>, options: &ListOptions) -> Result<Listing, Status> {
    let storage = &call.server.storage;
    if !crd::needs_webhook(call.resource) {
        return storage.list(call.resource, call.namespace(), options).await;
    }
    // Selectors apply to the converted objects, so they are evaluated again after conversion. Such a list is
    // not paginated.
    let selection = Selection::new(call.resource, options.labels.clone(), options.fields.clone());
    let mut list_options = options.clone();
    if !selection.is_everything() {
        list_options.limit = 0;
    }
    let mut found = storage.list(call.resource, call.namespace(), &list_options).await?;
    found.items = call.server.all_in_version(call.resource, found.items).await?;
    found.items.retain(|kv| selection.has(storage, call.resource, kv));
    Ok(found)
}

/// Builds the response in the negotiated format.
pub(super) fn respond(
    call: &Call<'_>,
    shape: Shape,
    output: Output,
    mut found: Listing,
) -> Result<Response<Body>, Status> {
    let storage = &call.server.storage;
    let meta = ListMeta::of(&found);
    // These rows depend on each other, so they cannot come from the cache.
    if let Shape::Table { columns, version, options, now } = &shape
        && let Some(default_row) = columns.default_row()
    {
        let objects = found.items.iter().map(|kv| storage.decode(call.resource, kv));
        let objects = objects.collect::<Result<tree::List, _>>()?;
        let marked = default_row(&objects);
        let mut table = table::build(columns, version, *options, objects, &meta, *now);
        if let Some(name) = marked.and_then(|row| table.pointer_mut(&format!("/rows/{row}/cells/0"))) {
            *name = format!("{} (default)", name.as_str().unwrap_or_default()).into();
        }
        return Ok(response::value(200, &table, output));
    }
    if let Shape::Table { columns, .. } = &shape
        && let Some(order) = columns.order()
    {
        let decode = |kv: Arc<KeyValue>| Ok((storage.decode(call.resource, &kv)?, kv));
        let mut decoded = found.items.into_iter().map(decode).collect::<Result<Vec<_>, Status>>()?;
        decoded.sort_by(|(a, _), (b, _)| order(a, b));
        found.items = decoded.into_iter().map(|(_, kv)| kv).collect();
    }
    let mut reader = ItemReader::new(storage.clone(), call.resource.clone());
    if shape.has_only_metadata() {
        reader.only_metadata(call.namespace(), &found.items);
    }
    let mut body = ListBody::new(reader, shape, found, &meta)?;
    let media_type = output.format.media_type();
    if let Some(layout) = Layout::of(output) {
        if body.items.len() == 0 {
            return Ok(response::json_text(200, body.chunk()?.unwrap_or_default(), output));
        }
        body.lay_out(layout)?;
    }
    let first = body.chunk()?.unwrap_or_default();
    if body.is_done() {
        let mut response = response::bytes(200, media_type, first);
        response::compress(&call.headers, &mut response);
        return Ok(response);
    }
    let gzip = response::wants_gzip(&call.headers);
    body.pending = Some(first);
    body.gzip = gzip.then(Gzip::default);
    let mut response = response::bytes(200, media_type, Bytes::new());
    if gzip {
        response::set_gzip(response.headers_mut());
    }
    body._busy = Some(flowcontrol::busy(&mut response));
    *response.body_mut() = body.boxed_unsync();
    Ok(response)
}

/// How many chunks of a protobuf list are built in advance.
const PREBUILT_CHUNKS: usize = 32;

/// The output format of a list.
pub(super) enum Shape {
    Json,
    /// `PartialObjectMetadataList`.
    Metadata(&'static str),
    Table {
        version: &'static str,
        options: table::Options,
        columns: TableColumns,
        now: Timestamp,
    },
    Protobuf,
    ProtobufMetadata(&'static str),
}

impl Shape {
    pub(super) fn new(call: &Call<'_>, output: Output) -> Result<Self, Status> {
        Ok(match (output.transform, output.format) {
            (Transform::None, Format::Protobuf) => Self::Protobuf,
            (Transform::None, _) => Self::Json,
            (Transform::MetadataList(version), Format::Protobuf) => Self::ProtobufMetadata(version),
            (Transform::MetadataList(version), _) => Self::Metadata(version),
            (Transform::Table(version), _) => Self::Table {
                version,
                options: table::Options::parse(call.query)?,
                columns: TableColumns::of(call.resource),
                now: call.server.clock.now(),
            },
            (Transform::Metadata(_), _) => {
                return Err(Status::failure(
                    406,
                    "NotAcceptable",
                    format!(
                        "you requested PartialObjectMetadata, but the requested object is a list (*v1.{}List)",
                        call.resource.kind
                    ),
                ));
            }
        })
    }

    /// Whether only the metadata of each object's JSON is needed.
    fn has_only_metadata(&self) -> bool {
        match self {
            Self::Table { options, .. } => options.include == table::Include::Metadata,
            other => matches!(other, Self::Metadata(_)),
        }
    }
}

/// A list response that is encoded as the client reads it.
struct ListBody {
    reader: ItemReader,
    shape: Shape,
    items: vec::IntoIter<Arc<KeyValue>>,
    head: Option<Vec<u8>>,
    /// The text after the items; unused for protobuf.
    end: Vec<u8>,
    layout: Option<Layout>,
    first: bool,
    done: bool,
    /// A chunk that is already built, and is sent first.
    pending: Option<Bytes>,
    /// Chunks that were built to learn their length. They precede the remaining items.
    made: VecDeque<Vec<u8>>,
    gzip: Option<Gzip>,
    /// An expensive chunk was just built, and more follow.
    has_worked: bool,
    _busy: Option<DropGuard>,
}

impl ListBody {
    fn new(reader: ItemReader, shape: Shape, found: Listing, meta: &ListMeta) -> Result<Self, Status> {
        let mut body = Self {
            reader,
            shape,
            items: found.items.into_iter(),
            head: None,
            end: b"]}\n".into(),
            layout: None,
            first: true,
            done: false,
            pending: None,
            made: VecDeque::new(),
            gzip: None,
            has_worked: false,
            _busy: None,
        };
        body.head = Some(body.make_head(meta)?);
        Ok(body)
    }

    /// Builds everything before the first item. A protobuf envelope starts with its total length.
    fn make_head(&mut self, meta: &ListMeta) -> Result<Vec<u8>, Status> {
        let resource = self.reader.resource();
        let kind = &resource.kind;
        let metadata = meta.to_json();
        let json = |kind: &str, api_version: &str, more: &str| {
            let head = format!("{{\"kind\":\"{kind}\",\"apiVersion\":\"{api_version}\"");
            format!("{head},\"metadata\":{metadata},{more}:[").into_bytes()
        };
        let of_meta = |version: &str| format!("meta.k8s.io/{version}");
        let (kind, api_version, metadata_only) = match &self.shape {
            // Upstream has no struct for these lists, so their keys are sorted.
            Shape::Json if crd::of(resource).is_some() => {
                let (kind, metadata) = (crd::list_kind(resource), meta.of_custom_objects());
                self.end = format!("],\"kind\":\"{kind}\",\"metadata\":{metadata}}}\n").into();
                return Ok(format!(r#"{{"apiVersion":"{}","items":["#, resource.api_version()).into());
            }
            Shape::Json => {
                let kind = crd::list_kind(resource);
                return Ok(json(&kind, &resource.api_version(), "\"items\""));
            }
            Shape::Metadata(version) => {
                let mut head = json(&format!("{METADATA_ONLY}List"), &of_meta(version), "\"items\"");
                // Only this list kind has `null` instead of an empty array.
                if self.items.len() == 0 {
                    head.pop();
                    self.end = b"null}\n".into();
                }
                return Ok(head);
            }
            Shape::Table { version, options, columns, .. } => {
                let definitions = table::definitions(columns, *options);
                let more = format!("\"columnDefinitions\":{definitions},\"rows\"");
                return Ok(json("Table", &of_meta(version), &more));
            }
            Shape::Protobuf => (format!("{kind}List"), resource.api_version(), false),
            Shape::ProtobufMetadata(version) => (format!("{METADATA_ONLY}List"), of_meta(version), true),
        };
        let meta = meta.to_message();
        let mut length = splice::field_length(meta.len());
        // Build the first chunks now, since a second pass over thousands of objects doubles the cost. For the
        // remaining items, only compute the length.
        while self.items.len() > 0 && self.made.len() < PREBUILT_CHUNKS {
            let piece = self.piece(Vec::new())?;
            length += piece.len();
            self.made.push_back(piece);
        }
        for kv in self.items.as_slice() {
            let raw = self.reader.message(kv)?;
            let message = Message::new(&raw, kv.mod_revision);
            let item = if metadata_only { message.metadata_only_length() } else { message.length() };
            length += splice::field_length(item);
        }
        let mut out = Vec::with_capacity(256);
        envelope::begin(&api_version, &kind, length, &mut out);
        splice::put_field(1, &meta, &mut out);
        Ok(out)
    }

    /// Sets the layout of a non-empty JSON list. Must be called before the first chunk.
    fn lay_out(&mut self, layout: Layout) -> Result<(), Status> {
        let around = self.head.as_ref().and_then(|head| layout.around(head, &self.end));
        let (head, end) = around.ok_or_else(|| Status::internal("failed to format the list"))?;
        (self.head, self.end, self.layout) = (Some(head), end, Some(layout));
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.done
    }

    /// The next chunk; `None` after the last.
    fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        if self.done {
            return Ok(None);
        }
        let mut out = self.head.take().unwrap_or_default();
        match self.made.pop_front() {
            // It is a full chunk, or the last one.
            Some(made) if out.is_empty() => out = made,
            Some(made) => out.extend_from_slice(&made),
            None => out = self.piece(out)?,
        }
        if self.items.len() > 0 || !self.made.is_empty() {
            return Ok(Some(out.into()));
        }
        self.done = true;
        match self.shape {
            Shape::Protobuf | Shape::ProtobufMetadata(_) => envelope::end(&mut out),
            _ => out.extend_from_slice(&self.end),
        }
        Ok(Some(out.into()))
    }

    /// Appends items until the chunk is full.
    fn piece(&mut self, mut out: Vec<u8>) -> Result<Vec<u8>, Status> {
        // Small lists do not need a full-size buffer.
        if self.items.len() > 64 {
            out.reserve(CHUNK + CHUNK / 8);
        }
        while let Some(kv) = self.items.next() {
            self.item(&kv, &mut out).inspect_err(|_| self.reader.note_failed_read(&kv))?;
            if out.len() >= CHUNK {
                break;
            }
        }
        Ok(out)
    }

    fn item(&mut self, kv: &KeyValue, out: &mut Vec<u8>) -> Result<(), Status> {
        if let Shape::Protobuf | Shape::ProtobufMetadata(_) = self.shape {
            let raw = self.reader.message(kv)?;
            let message = Message::new(&raw, kv.mod_revision);
            if let Shape::Protobuf = self.shape {
                splice::put_head(2, message.length(), out);
                message.write(out);
            } else {
                splice::put_head(2, message.metadata_only_length(), out);
                message.write_metadata_only(out);
            }
            return Ok(());
        }
        let is_first = std::mem::take(&mut self.first);
        let Some(layout) = self.layout else {
            if !is_first {
                out.push(b',');
            }
            return self.json_item(kv, out);
        };
        let mut json = Vec::new();
        self.json_item(kv, &mut json)?;
        layout.item(&json, is_first, out);
        Ok(())
    }

    fn json_item(&self, kv: &KeyValue, out: &mut Vec<u8>) -> Result<(), Status> {
        let Shape::Table { version, options, columns, now } = &self.shape else {
            return self.object(kv, out);
        };
        let rows = Rows {
            reads: columns.reads(),
            make: &|object| table::make_row(columns, object, *now),
            with_json: options.include != table::Include::Nothing,
        };
        self.reader
            .row(kv, &rows, |row, frame| table::write_row(row, version, options.include, frame, *now, out))
    }

    /// Appends the object's JSON, or only its metadata.
    fn object(&self, kv: &KeyValue, out: &mut Vec<u8>) -> Result<(), Status> {
        self.reader.json(kv, |frame| match &self.shape {
            // Upstream's items carry their kind here, unlike those of other lists.
            Shape::Metadata(version) => metadata_only(frame, version, out),
            // So do custom objects.
            _ if crd::of(self.reader.resource()).is_some() => out.extend_from_slice(&frame.object()),
            _ => {
                out.push(b'{');
                out.extend_from_slice(frame.item());
            }
        })
    }
}

impl http_body::Body for ListBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        loop {
            // Yield, so that other tasks run and the runtime polls for new requests. One poll of `yield_now`
            // is enough for that.
            if std::mem::take(&mut this.has_worked) && pin!(tokio::task::yield_now()).poll(cx).is_pending() {
                return Poll::Pending;
            }
            let chunk = match this.pending.take() {
                Some(chunk) => Ok(Some(chunk)),
                None => this.chunk(),
            };
            this.has_worked = !this.done && (this.layout.is_some() || this.gzip.is_some());
            return Poll::Ready(match chunk {
                // The response has started, so it can only be aborted.
                Err(status) => Some(Err(Box::new(status))),
                Ok(Some(chunk)) => match &mut this.gzip {
                    None => Some(Ok(Frame::data(chunk))),
                    Some(gzip) => {
                        let ready = gzip.push(&chunk);
                        if ready.is_empty() {
                            continue;
                        }
                        Some(Ok(Frame::data(ready)))
                    }
                },
                Ok(None) => this.gzip.take().map(|gzip| Ok(Frame::data(gzip.finish()))),
            });
        }
    }

    fn is_end_stream(&self) -> bool {
        self.done && self.pending.is_none() && self.gzip.is_none()
    }
}
