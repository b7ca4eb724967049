//! Attaches classic BPF filters to an interface.

use std::io;

use futures::TryStreamExt as _;
use nix::libc;
use rtnetlink::packet_core::{
    DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage::{self, DelFilter, DelQdisc, NewFilter, NewQdisc};
use rtnetlink::packet_route::tc::{TcAttribute, TcHandle, TcMessage, TcOption};

use super::Netlink;
use crate::{Error, Result};

const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
// The priorities of filters.
const FIRST: u32 = 1;
const SECOND: u32 = 2;

#[derive(Clone, Copy)]
pub enum Hook {
    Ingress,
    Egress,
}

#[derive(Clone, Copy)]
pub struct Instruction {
    pub code: u32,
    /// The number of instructions that a comparison skips if it holds, and if it does not.
    pub skips: [u8; 2],
    pub operand: u32,
}

impl Instruction {
    /// As a `struct sock_filter`.
    fn bytes(&self) -> [u8; 8] {
        let ([a, b], [c, d, e, f]) = ((self.code as u16).to_ne_bytes(), self.operand.to_ne_bytes());
        [a, b, self.skips[0], self.skips[1], c, d, e, f]
    }
}

impl Netlink {
    /// Gives the interface the qdisc `clsact`, which has both hooks. The qdisc `ingress` takes the same place, and
    /// is deleted with its filters.
    pub(super) async fn replace_qdisc(&self, index: u32) -> io::Result<()> {
        match self.ensure_qdisc(index).await {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                self.request(DelQdisc(qdisc(index, "ingress")), 0).await?;
                self.ensure_qdisc(index).await
            }
            result => result,
        }
    }

    /// Adds the filter that comes first on ingress, unless the interface has it.
    pub(super) async fn ensure_first_filter(&self, index: u32, program: &[Instruction]) -> io::Result<()> {
        let message = with_program(filter(index, Hook::Ingress, FIRST), program);
        ignore(self.request(NewFilter(message), NLM_F_CREATE | NLM_F_EXCL).await, &[libc::EEXIST])
    }

    /// Adds a filter behind the source filter, or replaces it atomically. An interface that was deleted needs none.
    pub async fn set_filter(&self, index: u32, hook: Hook, program: &[Instruction]) -> Result<()> {
        let message = with_program(filter(index, hook, SECOND), program);
        let added = async {
            // Fails on the qdisc `ingress`, which would take a filter for egress and run it on ingress.
            self.ensure_qdisc(index).await?;
            self.request(NewFilter(message), NLM_F_CREATE).await
        };
        ignore(added.await, &[libc::ENODEV])
            .map_err(|error| Error::new(format!("adding a tc filter to interface {index}"), error))
    }

    /// Deletes the filter of [`Netlink::set_filter`], if there is one.
    pub async fn delete_filter(&self, index: u32, hook: Hook) -> Result<()> {
        let deleted = self.request(DelFilter(filter(index, hook, SECOND)), 0).await;
        // There is no such filter, no qdisc, no interface, or no traffic control in the kernel.
        ignore(deleted, &[libc::ENOENT, libc::EINVAL, libc::ENODEV, libc::EOPNOTSUPP])
            .map_err(|error| Error::new(format!("deleting a tc filter of interface {index}"), error))
    }

    async fn ensure_qdisc(&self, index: u32) -> io::Result<()> {
        self.request(NewQdisc(qdisc(index, "clsact")), NLM_F_CREATE).await
    }

    async fn request(&self, message: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        let mut replies = self.handle.request(request).map_err(io::Error::other)?;
        match replies.try_next().await.map_err(io::Error::other)?.map(|reply| reply.payload) {
            Some(NetlinkPayload::Error(error)) if error.code != 0 => Err(error.to_io()),
            _ => Ok(()),
        }
    }
}

fn qdisc(index: u32, kind: &str) -> TcMessage {
    let mut message = TcMessage::with_index(index as i32);
    message.header.parent = TcHandle::INGRESS;
    message.header.handle = TcHandle::new(u16::MAX, 0);
    message.attributes.push(TcAttribute::Kind(kind.into()));
    message
}

fn filter(index: u32, hook: Hook, priority: u32) -> TcMessage {
    let minor = match hook {
        Hook::Ingress => TcHandle::MIN_INGRESS,
        Hook::Egress => TcHandle::MIN_EGRESS,
    };
    let mut message = TcMessage::with_index(index as i32);
    message.header.parent = TcHandle::new(u16::MAX, minor);
    message.header.handle = TcHandle::new(0, 1);
    message.header.info = (priority << 16) | u32::from((libc::ETH_P_ALL as u16).to_be());
    message.attributes.push(TcAttribute::Kind("bpf".into()));
    message
}

fn with_program(mut filter: TcMessage, program: &[Instruction]) -> TcMessage {
    let options = [
        (TCA_BPF_OPS_LEN, (program.len() as u16).to_ne_bytes().to_vec()),
        (TCA_BPF_OPS, program.iter().flat_map(Instruction::bytes).collect()),
        (TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT.to_ne_bytes().to_vec()),
    ];
    let options = options.map(|(kind, value)| TcOption::Other(DefaultNla::new(kind, value)));
    filter.attributes.push(TcAttribute::Options(options.into()));
    filter
}

fn ignore(result: io::Result<()>, codes: &[i32]) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error().is_some_and(|code| codes.contains(&code)) => Ok(()),
        result => result,
    }
}
