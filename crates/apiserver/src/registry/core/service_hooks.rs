//! Registry hooks that allocate and release the IPs and ports of Services.

use apimachinery::status::Status;

use tree::Value;

use super::service::addresses;
use crate::allocator::Reservation;

use crate::state::scope::Scope;

pub use super::service::addresses::{extra_delete_keys, extra_write_operations};

pub fn begin_write(
    scope: &Scope<'_>,
    service: &mut Value,
    old: Option<&Value>,
    dry_run: bool,
) -> Result<Option<Reservation>, Status> {
    addresses::with_stored_allocations(scope.server, |known| {
        scope.server.allocators.reserve(service, old, dry_run, known)
    })
    .map(Some)
}
