//! Strategies for dynamic resource allocation (DRA): device claims, and the devices that drivers offer.
//!
//! Selectors are CEL expressions, which [`selector`] compiles. The API server does the checks that depend on
//! the namespace or on permissions.

mod capacity;
mod claim;
mod class;
mod parts;
mod pool_status;
pub mod selector;
mod slice;
mod status;
mod taint;

use tree::Value;

use crate::gated_fields::gated;
use crate::meta::keep_for_status_update;
use crate::strategy::{GENERIC, Strategy};

const TAINT_RULE: Strategy = Strategy {
    generation: true,
    allow_unconditional_update: false,
    prepare_for_update: keep_for_status_update,
    stamp_new: |new, now| taint::stamp(new, &Value::Null, "", now),
    stamp: taint::stamp,
    validate: |object, errors| taint::rule(object, None, errors),
    validate_update: taint::rule_update,
    ..GENERIC
};

/// DeviceTaintRule in the versions before `v1`.
pub const EARLY_TAINT_RULE: Strategy =
    Strategy { allow_unconditional_update: true, returns_deleted: true, ..TAINT_RULE };

pub fn strategy(kind: &str) -> Option<&'static Strategy> {
    const COMMON: Strategy = Strategy { returns_deleted: true, ..GENERIC };
    const CLAIM: Strategy = Strategy {
        gated_fields: &[
            gated(
                "DRADerivedAttributes",
                &["spec/devices/requests/exactly|firstAvailable/derivedAttributes"],
            ),
            gated("DRAOptionalNodeOperations", &["status/allocation/devices/results/skipNodeOperations"]),
        ],
        prepare_for_update: status::prepare_for_update,
        validate: claim::claim,
        validate_update: claim::claim_update,
        ..COMMON
    };
    const TEMPLATE: Strategy = Strategy {
        gated_fields: &[gated(
            "DRADerivedAttributes",
            &["spec/spec/devices/requests/exactly|firstAvailable/derivedAttributes"],
        )],
        validate: claim::template,
        validate_update: claim::template_update,
        ..COMMON
    };
    const CLASS: Strategy = Strategy {
        generation: true,
        validate: |object, errors| class::class(object, None, errors),
        validate_update: |new, old, _, errors| class::class(new, Some(old), errors),
        ..COMMON
    };
    const SLICE: Strategy = Strategy {
        generation: true,
        gated_fields: slice::GATED_FIELDS,
        stamp_new: |new, now| slice::stamp(new, &Value::Null, "", now),
        stamp: slice::stamp,
        validate_gated: slice::slice,
        warnings: |new, _, _| slice::warnings(new),
        selectable: &[
            ("spec.driver", "/spec/driver", ""),
            ("spec.nodeName", "/spec/nodeName", ""),
            ("spec.pool.name", "/spec/pool/name", ""),
        ],
        unknown_field: "field label not supported for resource.k8s.io/v1, Kind=ResourceSlice: {}",
        ..COMMON
    };
    const POOL_STATUS_REQUEST: Strategy = Strategy {
        allow_unconditional_update: false,
        gated_fields: &[gated("DRAPartitionableDevicesType", &["spec/defaultPartitionTypeAttribute"])],
        prepare_for_update: keep_for_status_update,
        validate: pool_status::request,
        validate_update: pool_status::update,
        ..COMMON
    };
    Some(match kind {
        "ResourceClaim" => &CLAIM,
        "ResourceClaimTemplate" => &TEMPLATE,
        "DeviceClass" => &CLASS,
        "ResourceSlice" => &SLICE,
        "DeviceTaintRule" => &TAINT_RULE,
        "ResourcePoolStatusRequest" => &POOL_STATUS_REQUEST,
        _ => &COMMON,
    })
}
