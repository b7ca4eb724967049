//! POST to a collection.

use apimachinery::status::Status;
use http::Response;

use super::{Call, body};
use crate::body::Body;
use crate::options::WriteOptions;
use crate::{meta, negotiation, registry};

pub(super) async fn create(call: &Call<'_>, body: Body) -> Result<Response<Body>, Status> {
    let output = match call.resource.storage {
        Some(_) => call.output()?,
        None => negotiation::without_rows(&call.headers, call.query)?,
    };
    negotiation::input(&call.headers)?;
    let bytes = body::read(call, body).await?;
    let options = WriteOptions::parse(call.query, "CreateOptions")?;
    let mut object = call.decode(&bytes, call.expected()?, options.field_validation)?;
    let name = meta::name(&object).to_owned();
    let scope = call.scope_of(&name);
    let outcome = if call.resource.storage.is_none() {
        scope.manage_fields(None, &mut object, &options);
        registry::create_virtual(&scope, object, &options).await?
    } else {
        scope.create(object, &options).await?
    };
    call.respond(201, outcome, output)
}
