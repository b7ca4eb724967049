//! Sends JSON messages with file descriptors over a Unix socket. A message is cut into packets, of which the first
//! byte says whether more follow.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio_seqpacket::UnixSeqpacket;
use tokio_seqpacket::ancillary::{AncillaryMessageWriter, OwnedAncillaryMessage};

const PACKET_SIZE: usize = 16 << 10;
const DESCRIPTORS_PER_PACKET: usize = 64;
/// Enough for those, with the header.
const ANCILLARY_SIZE: usize = 512;
/// In one message: far more than a machine has ports open.
const MAX_DESCRIPTORS: usize = 8192;

/// A send or a receive that is dropped half way leaves the channel unusable in that direction.
pub struct Channel {
    socket: UnixSeqpacket,
    sending: Mutex<()>,
}

impl Channel {
    pub fn new(socket: UnixSeqpacket) -> Channel {
        Channel { socket, sending: Mutex::new(()) }
    }

    pub async fn send(&self, message: &impl Serialize, descriptors: &[Arc<OwnedFd>]) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let (mut pieces, mut groups) = (text.chunks(PACKET_SIZE), descriptors.chunks(DESCRIPTORS_PER_PACKET));
        let _sending = self.sending.lock().await;
        for remaining in (0..pieces.len().max(groups.len())).rev() {
            let mut buffer = [0; ANCILLARY_SIZE];
            let mut ancillary = AncillaryMessageWriter::new(&mut buffer);
            if let Some(group) = groups.next() {
                ancillary.add_fds(Vec::from_iter(group.iter().map(|it| it.as_fd())))?;
            }
            let has_more = [u8::from(remaining > 0)];
            let packet = [IoSlice::new(&has_more), IoSlice::new(pieces.next().unwrap_or_default())];
            self.socket.send_vectored_with_ancillary(&packet, &mut ancillary).await?;
        }
        Ok(())
    }

    /// Refuses a message of more than `limit` bytes.
    pub async fn receive<T: DeserializeOwned>(&self, limit: usize) -> io::Result<(T, Vec<OwnedFd>)> {
        let (mut text, mut descriptors, mut has_more) = (Vec::new(), Vec::new(), [1]);
        while has_more != [0] {
            let (start, mut buffer) = (text.len(), [0; ANCILLARY_SIZE]);
            text.resize(start + PACKET_SIZE, 0);
            let mut packet = [IoSliceMut::new(&mut has_more), IoSliceMut::new(&mut text[start..])];
            let (read, ancillary) =
                self.socket.recv_vectored_with_ancillary(&mut packet, &mut buffer).await?;
            for message in ancillary.into_messages() {
                if let OwnedAncillaryMessage::FileDescriptors(group) = message {
                    descriptors.extend(group);
                }
            }
            text.truncate(start + read.bytes_read().checked_sub(1).ok_or(io::ErrorKind::UnexpectedEof)?);
            let is_cut = read.truncated() || read.ancillary_truncated();
            if is_cut || text.len() > limit || descriptors.len() > MAX_DESCRIPTORS {
                return Err(io::Error::other("a message is too large, or has too many descriptors"));
            }
        }
        Ok((serde_json::from_slice(&text)?, descriptors))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn pass(length: usize, count: usize, limit: usize) -> io::Result<(String, usize)> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (one, other) = UnixSeqpacket::pair().unwrap();
            let file = Arc::new(OwnedFd::from(tempfile::tempfile().unwrap()));
            let descriptors = vec![file; count];
            let (one, text) = (Channel::new(one), "x".repeat(length));
            let receive = async move { Channel::new(other).receive::<String>(limit).await };
            let (_, received) = tokio::join!(one.send(&text, &descriptors), receive);
            received.map(|(text, descriptors)| (text, descriptors.len()))
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 32, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_message_arrives_whole(packets in 0..20_usize, rest in 0..4_usize, count in 0..300_usize) {
            let length = (packets * PACKET_SIZE).saturating_sub(rest);
            prop_assert_eq!(pass(length, count, usize::MAX).unwrap(), ("x".repeat(length), count));
        }
    }

    #[test]
    fn a_message_over_the_limit_is_refused() {
        assert!(pass(1 << 20, 0, 1000).unwrap_err().to_string().contains("too large"));
    }
}
