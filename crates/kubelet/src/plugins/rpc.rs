//! Calls to plugins, with a limit on the time that they take and on the text that they return.

use std::time::Duration;

use tonic::{Code, Response, Status};

/// The most of a plugin's text that gets into an event or a status.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Awaits a call. The error is in the form of Go's gRPC library, which users search for.
pub async fn call<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, String> {
    let silence = |_| Err(Status::deadline_exceeded(format!("no reply within {}s", timeout.as_secs())));
    let reply = tokio::time::timeout(timeout, call).await.unwrap_or_else(silence);
    reply.map(Response::into_inner).map_err(|status| describe(&status))
}

pub fn describe(status: &Status) -> String {
    let code = match status.code() {
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    };
    format!("rpc error: code = {code} desc = {}", shorten(status.message()))
}

pub fn shorten(text: &str) -> String {
    if text.len() <= MAX_MESSAGE_BYTES {
        return text.to_owned();
    }
    format!("{}...", &text[..text.floor_char_boundary(MAX_MESSAGE_BYTES - 3)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_and_long_errors_become_short_messages() {
        let timeout = Duration::from_secs(45);
        let silence = call::<()>(timeout, std::future::pending()).await;
        assert_eq!(silence.unwrap_err(), "rpc error: code = DeadlineExceeded desc = no reply within 45s");
        let long = call::<()>(timeout, async { Err(Status::unknown("é".repeat(5000))) }).await;
        assert_eq!(long.unwrap_err(), format!("rpc error: code = Unknown desc = {}...", "é".repeat(510)));
    }
}
