//! etcd's errors, from `api/v3rpc/rpctypes/error.go`. The texts must match to the letter, because clients
//! compare them.

use super::grpc::{Code, Status};
use crate::error::Error;

macro_rules! errors {
    ($($name:ident = $code:ident, $text:literal;)*) => {
        $(pub const $name: Status = Status::new(Code::$code, $text);)*
    };
}

errors! {
    EMPTY_KEY = InvalidArgument, "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument, "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument, "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument, "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument, "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument, "etcdserver: duplicate key given in txn request";
    INVALID_CLIENT_API_VERSION = InvalidArgument, "etcdserver: invalid client api version";
    INVALID_SORT_OPTION = InvalidArgument, "etcdserver: invalid sort option";
    COMPACTED = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NO_SPACE = ResourceExhausted, "etcdserver: mvcc: database space exceeded";

    LEASE_NOT_FOUND = NotFound, "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition, "etcdserver: lease already exists";
    LEASE_TTL_TOO_LARGE = OutOfRange, "etcdserver: too large lease TTL";

    MEMBER_BAD_URLS = InvalidArgument, "etcdserver: given member URLs are invalid";
    MEMBER_NOT_FOUND = NotFound, "etcdserver: member not found";
    PEER_URL_EXISTS = FailedPrecondition, "etcdserver: Peer URLs already exists";
    LEARNER_NOT_READY =
        FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    TOO_MANY_LEARNERS = FailedPrecondition, "etcdserver: too many learner members in cluster";
    MEMBER_NOT_LEARNER = FailedPrecondition, "etcdserver: can only promote a learner member";
    MEMBERS_NOT_STARTED =
        FailedPrecondition, "etcdserver: re-configuration failed due to not enough started members";
    BAD_LEADER_TRANSFEREE = FailedPrecondition, "etcdserver: bad leader transferee";
    NOT_SUPPORTED_FOR_LEARNER = FailedPrecondition, "etcdserver: rpc not supported for learner";

    REQUEST_TOO_LARGE = InvalidArgument, "etcdserver: request is too large";
    TOO_MANY_REQUESTS = ResourceExhausted, "etcdserver: too many requests";

    ROOT_USER_NOT_EXIST = FailedPrecondition, "etcdserver: root user does not exist";
    ROOT_ROLE_NOT_EXIST = FailedPrecondition, "etcdserver: root user does not have root role";
    USER_ALREADY_EXIST = FailedPrecondition, "etcdserver: user name already exists";
    USER_EMPTY = InvalidArgument, "etcdserver: user name is empty";
    USER_NOT_FOUND = FailedPrecondition, "etcdserver: user name not found";
    ROLE_ALREADY_EXIST = FailedPrecondition, "etcdserver: role name already exists";
    ROLE_NOT_FOUND = FailedPrecondition, "etcdserver: role name not found";
    ROLE_EMPTY = InvalidArgument, "etcdserver: role name is empty";
    AUTH_FAILED =
        InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    PASSWORD_TOO_LONG = Unknown, "bcrypt: password length exceeds 72 bytes";
    PERMISSION_NOT_GIVEN = InvalidArgument, "etcdserver: permission not given";
    PERMISSION_DENIED = PermissionDenied, "etcdserver: permission denied";
    ROLE_NOT_GRANTED = FailedPrecondition, "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GRANTED = FailedPrecondition, "etcdserver: permission is not granted to the role";
    AUTH_NOT_ENABLED = FailedPrecondition, "etcdserver: authentication is not enabled";
    INVALID_AUTH_TOKEN = Unauthenticated, "etcdserver: invalid auth token";
    INVALID_AUTH_MANAGEMENT = InvalidArgument, "etcdserver: invalid auth management";
    AUTH_OLD_REVISION = InvalidArgument, "etcdserver: revision of auth store is old";

    NO_LEADER = Unavailable, "etcdserver: no leader";
    NOT_LEADER = FailedPrecondition, "etcdserver: not leader";
    STOPPED = Unavailable, "etcdserver: server stopped";
    LEADER_CHANGED = Unavailable, "etcdserver: leader changed";
    TIMEOUT = Unavailable, "etcdserver: request timed out";
    UNHEALTHY = Unavailable, "etcdserver: unhealthy cluster";
    CORRUPT = DataLoss, "etcdserver: corrupt cluster";

    WRONG_DOWNGRADE_VERSION_FORMAT =
        InvalidArgument, "etcdserver: wrong downgrade target version format";
    INVALID_DOWNGRADE_TARGET_VERSION =
        InvalidArgument, "etcdserver: invalid downgrade target version";
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        match error {
            Error::Compacted { .. } => COMPACTED,
            Error::FutureRevision { .. } => FUTURE_REVISION,
            Error::DuplicateKey => DUPLICATE_KEY,
            Error::EmptyKey => EMPTY_KEY,
            Error::KeyNotFound => KEY_NOT_FOUND,
            Error::TooManyOps => TOO_MANY_OPS,
            Error::TooLarge => REQUEST_TOO_LARGE,
            Error::TooManyRequests => TOO_MANY_REQUESTS,
            Error::LeaseNotFound => LEASE_NOT_FOUND,
            Error::LeaseExists => LEASE_EXISTS,
            Error::LeaseTtlTooLarge => LEASE_TTL_TOO_LARGE,
            Error::AuthOldRevision => AUTH_OLD_REVISION,
            Error::Stopped => STOPPED,
            Error::Remote(_) | Error::Transformation(_) => Status::with(Code::Unknown, error.to_string()),
            Error::Timeout => TIMEOUT,
            Error::LeaderChanged => LEADER_CHANGED,
            Error::MemberNotFound => MEMBER_NOT_FOUND,
            Error::PeerUrlExists => PEER_URL_EXISTS,
            Error::NotLearner => MEMBER_NOT_LEARNER,
            Error::LearnerNotReady => LEARNER_NOT_READY,
            Error::TooManyLearners => TOO_MANY_LEARNERS,
            Error::NotEnoughStarted => MEMBERS_NOT_STARTED,
            Error::Unhealthy => UNHEALTHY,
            Error::BadTransferee => BAD_LEADER_TRANSFEREE,
            Error::Alone => Status::with(Code::FailedPrecondition, error.to_string()),
            Error::Removed => Status::with(Code::Unavailable, error.to_string()),
            // A full disk is distinct from the quota error, which clients may wait out.
            Error::NoSpace => Status::with(Code::ResourceExhausted, error.to_string()),
            Error::Broken { .. } => Status::with(Code::Unavailable, error.to_string()),
            Error::History(_) => Status::with(Code::DataLoss, error.to_string()),
        }
    }
}
