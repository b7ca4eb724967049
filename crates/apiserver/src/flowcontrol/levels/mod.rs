//! Seat accounting and dispatch for the priority levels.
//!
//! A level may use its nominal seats (its share of the total), and may borrow lendable seats that other
//! levels leave idle. Other requests wait in the level's [`Queues`].
//!
//! Heartbeats have as many seats and queues again. A level's other requests hold their seats while they wait for a
//! thread, so after a restart the nodes' watches would otherwise fill the queues of their own leases.

mod metrics;
mod request_dump;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{
    classify::{Level, LevelLimits},
    dump::heads,
    queues::{Queue, Queues, Turn, Waiter},
};
use crate::metrics::{Wait, WaitTimer};
use crate::request::{RequestInfo, UserInfo};

/// Why a request was refused; upstream's `reason` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    QueueFull,
    ConcurrencyLimit,
    TimeOut,
}

impl Refusal {
    fn label(self) -> &'static str {
        match self {
            Self::QueueFull => "queue-full",
            Self::ConcurrencyLimit => "concurrency-limit",
            Self::TimeOut => "time-out",
        }
    }
}

/// All levels. Cheap to clone the handle.
#[derive(Clone)]
pub struct Levels(Arc<Mutex<State>>);

struct State {
    seats: u32,
    levels: BTreeMap<Arc<str>, LevelState>,
}

/// The runtime state of one priority level.
#[derive(Default)]
struct LevelState {
    limited: Option<LevelLimits>,
    /// Whether its configuration exists. If not, the level is removed once it is empty.
    current: bool,
    nominal: u32,
    lendable: u32,
    /// The upper limit on seats, including borrowed ones.
    most: u32,
    /// Seats in use.
    executing: u32,
    requests: u32,
    /// The heartbeats that execute on seats of their own.
    heartbeats: u32,
    /// In `queues`.
    waiting: usize,
    queues: Queues,
    /// Empty while one of the heartbeats' seats is free.
    heartbeat_queues: Queues,
    schemas: BTreeMap<Arc<str>, SchemaCounts>,
    rejected: BTreeMap<(Arc<str>, Refusal), u64>,
    /// Wait times of queued requests, by schema and by whether they were dispatched.
    waits: BTreeMap<(Arc<str>, bool), metrics::Waits>,
    /// Requests whose clients disconnected while they were queued.
    cancelled: u64,
}

/// Counts of the dispatched requests of one flow schema.
#[derive(Clone, Copy, Default)]
struct SchemaCounts {
    dispatched: u64,
    /// The requests still executing, and their seats.
    requests: u32,
    seats: u32,
}

/// What a request occupies while it executes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Seats(u32),
    HeartbeatSeat,
}

/// The seats of one executing request, released on drop.
pub struct Seat {
    levels: Levels,
    level: Arc<str>,
    schema: Arc<str>,
    need: Need,
    /// Set if the request was queued, with the time of its dispatch.
    turn: Option<(Turn, Instant)>,
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.levels.lock();
        state.vacate(&self.level, |room| {
            if let Some((turn, began)) = self.turn.take() {
                room.queues_of(self.need).end(turn, began.elapsed());
            }
            room.leave(&self.schema, self.need);
        });
        state.dispatch();
    }
}

/// A request for seats.
pub struct Claim<'a> {
    pub level: &'a Arc<str>,
    pub schema: &'a Arc<str>,
    pub flow: String,
    /// The number of seats; a level may grant fewer.
    pub width: u32,
    pub is_heartbeat: bool,
    /// The user and the request, for the debug dump of queued requests.
    pub user: &'a UserInfo,
    pub info: &'a RequestInfo,
}

impl Levels {
    pub fn new(seats: u32) -> Self {
        Self(Arc::new(Mutex::new(State { seats, levels: BTreeMap::new() })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a new configuration. Requests that execute or wait in a deleted level stay there until they
    /// finish.
    pub fn set<'a>(&self, levels: impl Iterator<Item = &'a Arc<Level>>) {
        self.lock().set(levels);
    }

    pub fn is_busy(&self) -> bool {
        self.lock().levels.values().any(|room| room.requests > 0 || room.waiting > 0)
    }

    /// Acquires seats in a level, queuing if necessary.
    pub async fn enter(&self, claim: Claim<'_>, time_limit: Duration) -> Result<Seat, Refusal> {
        let (level, schema) = (claim.level, claim.schema);
        let seat = |need, turn| Seat {
            levels: self.clone(),
            level: level.clone(),
            schema: schema.clone(),
            need,
            turn,
        };
        let (turn, need) = {
            let mut state = self.lock();
            match state.enter(claim) {
                Ok(turn) => turn,
                Err(refusal) => {
                    state.refuse(level, schema, refusal);
                    return Err(refusal);
                }
            }
        };
        let Some(mut turn) = turn else { return Ok(seat(need, None)) };
        // If the client disconnects while queued, it leaves a stale waiter, or seats that were just granted.
        // `abandoned` cleans up both.
        let mut abandoned = WaitGuard { levels: self, level, schema, need, turn: &mut turn, late: false };
        let (began, _waiting) = (Instant::now(), WaitTimer::begin(Wait::Queue));
        let waited = timeout(time_limit, &mut *abandoned.turn).await;
        if let Some(room) = self.lock().levels.get_mut(level) {
            room.has_waited(schema, matches!(waited, Ok(Ok(_))), began.elapsed());
        }
        match waited {
            Ok(Ok(turn)) => {
                std::mem::forget(abandoned);
                Ok(seat(need, Some((turn, Instant::now()))))
            }
            _ => {
                abandoned.late = true;
                drop(abandoned);
                self.lock().refuse(level, schema, Refusal::TimeOut);
                Err(Refusal::TimeOut)
            }
        }
    }

    /// One of upstream's debugging tables.
    pub fn dump(&self, what: &str) -> Option<Vec<Vec<String>>> {
        let state = self.lock();
        let levels = || state.levels.iter();
        Some(match what {
            "dump_priority_levels" => {
                let names = [
                    "PriorityLevelName",
                    "ActiveQueues",
                    "IsIdle",
                    "IsQuiescing",
                    "WaitingRequests",
                    "ExecutingRequests",
                    "DispatchedRequests",
                    "RejectedRequests",
                    "TimedoutRequests",
                    "CancelledRequests",
                ];
                let row = |(name, room): (&Arc<str>, &LevelState)| {
                    let refused = |late: bool| -> u64 {
                        let counts =
                            room.rejected.iter().filter(|((_, why), _)| (*why == Refusal::TimeOut) == late);
                        counts.map(|(_, n)| n).sum()
                    };
                    vec![
                        name.to_string(),
                        room.all_queues().filter(|queue| !queue.waiters.is_empty()).count().to_string(),
                        (room.requests == 0 && room.waiting == 0).to_string(),
                        (!room.current).to_string(),
                        (room.waiting + room.heartbeat_queues.waiting()).to_string(),
                        room.requests.to_string(),
                        room.schemas.values().map(|seated| seated.dispatched).sum::<u64>().to_string(),
                        refused(false).to_string(),
                        refused(true).to_string(),
                        room.cancelled.to_string(),
                    ]
                };
                std::iter::once(heads(&names)).chain(levels().map(row)).collect()
            }
            "dump_queues" => {
                let names = [
                    "PriorityLevelName",
                    "Index",
                    "PendingRequests",
                    "NextDispatchR",
                    "InitialSeatsSum",
                    "MaxSeatsSum",
                ];
                let rows = levels().flat_map(|(name, room)| {
                    room.all_queues().enumerate().map(move |(at, queue)| {
                        let seats = queue.seats().to_string();
                        vec![
                            name.to_string(),
                            at.to_string(),
                            queue.waiters.len().to_string(),
                            format!("{:.8}ss", Duration::from_micros(queue.begin()).as_secs_f64()),
                            seats.clone(),
                            seats,
                        ]
                    })
                });
                std::iter::once(heads(&names)).chain(rows).collect()
            }
            _ => return None,
        })
    }
}

/// Cleans up after a queued request that is dropped or times out.
struct WaitGuard<'a> {
    levels: &'a Levels,
    level: &'a Arc<str>,
    schema: &'a str,
    need: Need,
    turn: &'a mut oneshot::Receiver<Turn>,
    /// The wait timed out.
    late: bool,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.levels.lock();
        self.turn.close();
        let given = self.turn.try_recv().ok();
        state.vacate(self.level, |room| {
            if !self.late {
                room.cancelled += 1;
            }
            if let Some(turn) = given {
                // The request was dispatched at the same moment.
                room.queues_of(self.need).end(turn, Duration::ZERO);
                room.leave(self.schema, self.need);
            } else {
                room.queues_of(self.need).remove_cancelled();
                room.waiting = room.queues.waiting();
            }
        });
        // Dispatch even if it had no seats: the next request may need fewer.
        state.dispatch();
    }
}

impl Need {
    /// How many of the level's ordinary seats.
    fn level_seats(self) -> u32 {
        match self {
            Need::Seats(width) => width,
            Need::HeartbeatSeat => 0,
        }
    }
}

impl LevelState {
    fn stays(&self) -> bool {
        self.current || self.requests > 0 || self.waiting > 0 || self.heartbeat_queues.waiting() > 0
    }

    fn queues_of(&mut self, need: Need) -> &mut Queues {
        if need == Need::HeartbeatSeat { &mut self.heartbeat_queues } else { &mut self.queues }
    }

    /// The heartbeats' come last.
    fn all_queues(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter().chain(self.heartbeat_queues.iter())
    }

    fn leave(&mut self, schema: &str, need: Need) {
        let width = need.level_seats();
        self.executing = self.executing.saturating_sub(width);
        self.requests = self.requests.saturating_sub(1);
        if let Some(seated) = self.schemas.get_mut(schema) {
            seated.seats = seated.seats.saturating_sub(width);
            seated.requests = seated.requests.saturating_sub(1);
        }
        if need == Need::HeartbeatSeat {
            self.heartbeats -= 1;
            self.dispatch_heartbeats();
        }
    }

    fn begin(&mut self, schema: &Arc<str>, need: Need) {
        let width = need.level_seats();
        self.heartbeats += u32::from(need == Need::HeartbeatSeat);
        self.executing += width;
        self.requests += 1;
        let seated = self.schemas.entry(schema.clone()).or_default();
        seated.dispatched += 1;
        seated.seats += width;
        seated.requests += 1;
    }

    /// Lets a request that has left its queue execute, unless its client is gone.
    fn begin_turn(&mut self, waiter: Waiter, turn: Turn, need: Need) {
        match waiter.turn.send(turn) {
            Ok(()) => self.begin(&waiter.schema, need),
            Err(turn) => self.queues_of(need).end(turn, Duration::ZERO),
        }
    }

    fn dispatch_heartbeats(&mut self) {
        while self.heartbeats < self.nominal
            && let Some((waiter, turn)) = self.heartbeat_queues.pop()
        {
            self.begin_turn(waiter, turn, Need::HeartbeatSeat);
        }
    }

    /// The most seats for one request: 15% of the nominal seats, and at most the nominal seats divided by the
    /// hand size (upstream's `MaxSeatsTracker`).
    fn widest(&self) -> u32 {
        let Some(limited) = self.limited else { return 1 };
        let hand = limited.queue.map_or(1, |queuing| u32::try_from(queuing.hand).unwrap_or(u32::MAX).max(1));
        (self.nominal * 15).div_ceil(100).min(self.nominal / hand).max(1)
    }

    fn idle_lendable(&self) -> u32 {
        self.lendable.min(self.nominal.saturating_sub(self.executing))
    }
}

impl State {
    fn set<'a>(&mut self, levels: impl Iterator<Item = &'a Arc<Level>>) {
        self.levels.values_mut().for_each(|room| room.current = false);
        let mut total: u64 = 0;
        for level in levels {
            let room = self.levels.entry(level.name.clone()).or_default();
            (room.current, room.limited) = (true, level.limited);
            total += level.limited.map_or(0, |limited| u64::from(limited.shares));
        }
        self.levels.retain(|_, room| room.stays());
        let seats = u64::from(self.seats);
        for room in self.levels.values_mut().filter(|room| room.current) {
            let Some(limited) = room.limited else { continue };
            // Rounded up, so that a level with shares has a seat.
            room.nominal = (seats * u64::from(limited.shares)).div_ceil(total.max(1)) as u32;
            let nominal = u64::from(room.nominal);
            // Rounded to the nearest seat (KEP-1040).
            let part = |percent: u32| (nominal * u64::from(percent) + 50) / 100;
            room.lendable = part(limited.lendable_percent) as u32;
            let most = nominal + limited.borrowing_percent.map_or(seats, part);
            room.most = u32::try_from(most).unwrap_or(u32::MAX);
            room.dispatch_heartbeats();
        }
        self.dispatch();
    }

    /// Whether a level can execute another request of `width` seats.
    fn has_room(&self, level: &str, width: u32) -> bool {
        let Some(room) = self.levels.get(level) else { return true };
        let required = room.executing.saturating_add(width);
        if room.limited.is_none() || required <= room.nominal {
            return true;
        }
        if required > room.most {
            // A request wider than the limit runs alone, unless the limit is zero.
            return room.most > 0 && room.executing == 0;
        }
        let borrowed: u32 = self.levels.values().map(|r| r.executing.saturating_sub(r.nominal)).sum();
        let lent: u32 =
            self.levels.iter().filter(|(n, _)| &***n != level).map(|(_, r)| r.idle_lendable()).sum();
        borrowed + (required - room.nominal.max(room.executing)) <= lent
    }

    /// Returns the receiver to wait on if the request is queued, and what it will occupy.
    fn enter(&mut self, claim: Claim<'_>) -> Result<(Option<oneshot::Receiver<Turn>>, Need), Refusal> {
        let (level, schema) = (claim.level, claim.schema);
        let width = match claim.width {
            0 | 1 => 1,
            wide => wide.min(self.levels.get(level).map_or(1, LevelState::widest)),
        };
        let free = self.has_room(level, width);
        let room = self.levels.entry(level.clone()).or_default();
        let queuing = room.limited.and_then(|limited| limited.queue);
        let (need, may_begin) = if claim.is_heartbeat && room.limited.is_some() && room.nominal > 0 {
            (Need::HeartbeatSeat, room.heartbeats < room.nominal)
        } else {
            // A level without queues always admits one request, even without a free seat, as upstream.
            (Need::Seats(width), (free || queuing.is_none() && room.requests == 0) && room.waiting == 0)
        };
        if may_begin {
            room.begin(schema, need);
            return Ok((None, need));
        }
        let Some(queuing) = queuing else {
            return Err(Refusal::ConcurrencyLimit);
        };
        let queues = room.queues_of(need);
        let arrived = queues.now();
        // Check before building the details, so that a rejection is cheap.
        let line = queues.line_for(&queuing, schema, &claim.flow).ok_or(Refusal::QueueFull)?;
        let (turn, receiver) = oneshot::channel();
        let (since, details) = (Instant::now(), request_dump::details(claim.user, claim.info));
        line.push_back(Waiter {
            schema: schema.clone(),
            flow: claim.flow,
            width,
            since,
            arrived,
            details,
            turn,
        });
        room.waiting += usize::from(need != Need::HeartbeatSeat);
        // The request at the front of a queue may fit now.
        self.dispatch();
        Ok((Some(receiver), need))
    }

    /// Removes a request from a level. A deleted level is removed with its last request.
    fn vacate(&mut self, level: &str, take_out: impl FnOnce(&mut LevelState)) {
        let Some(room) = self.levels.get_mut(level) else { return };
        take_out(room);
        if !room.stays() {
            self.levels.remove(level);
        }
    }

    fn refuse(&mut self, level: &Arc<str>, schema: &Arc<str>, refusal: Refusal) {
        if let Some(room) = self.levels.get_mut(level) {
            *room.rejected.entry((schema.clone(), refusal)).or_default() += 1;
        }
    }

    /// Gives free seats to queued requests, each time in the level that has borrowed least.
    fn dispatch(&mut self) {
        loop {
            let is_served = |(name, room): &(&Arc<str>, &LevelState)| {
                room.waiting > 0 && room.queues.next_width().is_some_and(|width| self.has_room(name, width))
            };
            let borrowed = |room: &LevelState| (room.executing + 1).saturating_sub(room.nominal);
            let next = self.levels.iter().filter(is_served).min_by_key(|(_, room)| borrowed(room));
            let next = next.map(|(name, _)| name.clone());
            let Some(room) = next.and_then(|name| self.levels.get_mut(&name)) else { return };
            let Some((waiter, turn)) = room.queues.pop() else { return };
            room.waiting -= 1;
            let need = Need::Seats(waiter.width);
            room.begin_turn(waiter, turn, need);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::super::classify::Queuing;
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(15);

    fn level(name: &str, shares: u32, lendable_percent: u32, queue: Option<Queuing>) -> Arc<Level> {
        let limited = LevelLimits { shares, lendable_percent, borrowing_percent: None, queue };
        Arc::new(Level { name: name.into(), uid: None, limited: Some(limited) })
    }

    fn claim<'a>(level: &'a Arc<str>, schema: &'a Arc<str>) -> Claim<'a> {
        static USER: LazyLock<UserInfo> = LazyLock::new(UserInfo::default);
        static INFO: LazyLock<RequestInfo> = LazyLock::new(RequestInfo::default);
        Claim { level, schema, flow: String::new(), width: 1, is_heartbeat: false, user: &USER, info: &INFO }
    }

    fn counts(levels: &Levels, name: &str) -> (u32, usize) {
        let state = levels.lock();
        let room = &state.levels[name];
        (room.executing, room.waiting)
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_is_a_wait() {
        let levels = Levels::new(1);
        let only = level("only", 1, 0, Some(Queuing { queues: 1, hand: 1, length: 1 }));
        levels.set([&only].into_iter());
        let enter = || crate::metrics::with_waits(levels.enter(claim(&only.name, &only.name), TIMEOUT));
        let (_seat, first) = enter().await;
        assert_eq!((first, enter().await.1), (Duration::ZERO, TIMEOUT));
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_wait_only_for_heartbeats() {
        let levels = Levels::new(2);
        let only = level("only", 1, 0, Some(Queuing { queues: 1, hand: 1, length: 1 }));
        levels.set([&only].into_iter());
        let enter =
            |is_heartbeat| levels.enter(Claim { is_heartbeat, ..claim(&only.name, &only.name) }, TIMEOUT);
        let _others = (enter(false).await.ok().unwrap(), enter(false).await.ok().unwrap());
        let mut queued = Box::pin(enter(false));
        assert!(futures::poll!(&mut queued).is_pending());
        assert_eq!(enter(false).await.err(), Some(Refusal::QueueFull));

        let (first, _second) = (enter(true).await.ok().unwrap(), enter(true).await.ok().unwrap());
        let mut abandoned = Box::pin(enter(true));
        assert!(futures::poll!(&mut abandoned).is_pending(), "the full queue is not theirs");
        drop(abandoned);
        let mut third = Box::pin(enter(true));
        assert!(futures::poll!(&mut third).is_pending());
        assert_eq!(enter(true).await.err(), Some(Refusal::QueueFull), "they have a limit too");
        drop(first);
        // Its client leaves just as it gets the seat.
        drop(third);
        let fourth = enter(true).await.ok().unwrap();
        let mut fifth = Box::pin(enter(true));
        assert!(futures::poll!(&mut fifth).is_pending());
        drop(fourth);
        assert!(fifth.await.is_ok());
        assert_eq!(counts(&levels, "only"), (2, 1));
        assert_eq!(levels.lock().levels["only"].heartbeats, 1);
    }

    #[tokio::test]
    async fn a_deleted_level_goes_with_its_last_request() {
        let levels = Levels::new(1);
        let only = level("only", 1, 0, None);
        levels.set([&only].into_iter());
        let name = &only.name;
        let seat = levels.enter(claim(name, name), TIMEOUT).await.ok().unwrap();
        levels.set([].into_iter());
        assert_eq!(counts(&levels, "only"), (1, 0));
        drop(seat);
        assert!(levels.lock().levels.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_deleted_level_goes_with_its_last_waiter() {
        let levels = Levels::new(1);
        let seatless = level("seatless", 0, 0, Some(Queuing { queues: 1, hand: 1, length: 1 }));
        levels.set([&seatless].into_iter());
        let name = &seatless.name;
        let delete = async {
            tokio::time::sleep(TIMEOUT / 2).await;
            levels.set([].into_iter());
            assert_eq!(counts(&levels, "seatless"), (0, 1));
        };
        let (seat, ()) = tokio::join!(levels.enter(claim(name, name), TIMEOUT), delete);
        assert_eq!(seat.err(), Some(Refusal::TimeOut));
        assert!(levels.lock().levels.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_is_charged_for_the_time_of_its_seats() {
        let levels = Levels::new(1);
        let only = level("only", 1, 0, Some(Queuing { queues: 1, hand: 1, length: 1 }));
        levels.set([&only].into_iter());
        let keep = async |seconds| {
            let _seat = levels.enter(claim(&only.name, &only.name), TIMEOUT).await.ok().unwrap();
            tokio::time::sleep(Duration::from_secs(seconds)).await;
        };
        // The first does not wait.
        tokio::join!(keep(5), keep(2));
        assert_eq!(levels.dump("dump_queues").unwrap()[1][3], "2.00000000ss");
    }

    #[tokio::test]
    async fn without_seats_and_queues_one_gets_in_at_a_time() {
        let levels = Levels::new(1);
        let seatless = level("seatless", 0, 0, None);
        levels.set([&seatless].into_iter());
        let enter = || levels.enter(claim(&seatless.name, &seatless.name), TIMEOUT);
        let seat = enter().await.ok().unwrap();
        assert_eq!(enter().await.err(), Some(Refusal::ConcurrencyLimit));
        drop(seat);
        assert!(enter().await.is_ok());
    }

    #[test]
    fn parts_of_a_level_are_rounded() {
        let levels = Levels::new(3);
        for (borrowing_percent, most) in [(Some(50), 5), (Some(10), 3), (None, 6)] {
            let limited = LevelLimits { shares: 1, lendable_percent: 33, borrowing_percent, queue: None };
            let only = Arc::new(Level { name: "only".into(), uid: None, limited: Some(limited) });
            levels.set([&only].into_iter());
            let state = levels.lock();
            let room = &state.levels["only"];
            assert_eq!((room.nominal, room.lendable, room.most), (3, 1, most));
        }
    }

    #[test]
    fn what_is_lent_is_shared() {
        let levels = Levels::new(6);
        let queue = Some(Queuing { queues: 1, hand: 1, length: 9 });
        let all = [level("a", 1, 0, queue), level("b", 1, 0, queue), level("lender", 4, 100, None)];
        levels.set(all.iter());
        let ask = |at: usize| {
            let name = &all[at].name;
            levels.lock().enter(claim(name, name)).unwrap()
        };
        let _waiting: Vec<_> = [0, 1].into_iter().flat_map(|at| [at; 9]).map(ask).collect();
        assert_eq!((counts(&levels, "a").0, counts(&levels, "b").0), (5, 1));
        for _ in 0..4 {
            drop(Seat {
                levels: levels.clone(),
                level: "a".into(),
                schema: "a".into(),
                need: Need::Seats(1),
                turn: None,
            });
        }
        assert_eq!((counts(&levels, "a").0, counts(&levels, "b").0), (3, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn seats_and_queues() {
        let levels = Levels::new(4);
        let (busy, lender) = (
            level("busy", 1, 0, Some(Queuing { queues: 1, hand: 1, length: 3 })),
            level("lender", 1, 50, None),
        );
        levels.set([&busy, &lender].into_iter());
        let schema: Arc<str> = "s".into();
        let enter = |name: &str, flow: &str| {
            let (levels, level, schema, flow) =
                (levels.clone(), Arc::from(name), schema.clone(), flow.to_owned());
            tokio::spawn(async move { levels.enter(Claim { flow, ..claim(&level, &schema) }, TIMEOUT).await })
        };
        // Two of its own, one borrowed.
        let mut seats = Vec::new();
        for _ in 0..3 {
            seats.push(enter("busy", "a").await.unwrap().ok().unwrap());
        }
        // The lender has the other half, and refuses beyond it.
        let lent = enter("lender", "x").await.unwrap().ok().unwrap();
        let own = enter("lender", "x").await.unwrap().ok().unwrap();
        assert_eq!(enter("lender", "x").await.unwrap().err(), Some(Refusal::ConcurrencyLimit));
        // Three may wait.
        let waiting = [enter("busy", "a"), enter("busy", "a")];
        tokio::task::yield_now().await;
        let other = enter("busy", "b");
        tokio::task::yield_now().await;
        assert_eq!(enter("busy", "c").await.unwrap().err(), Some(Refusal::QueueFull));
        assert_eq!(counts(&levels, "busy"), (3, 3));
        // Nothing is left to borrow, so the first released seat is not passed on, but the second is.
        drop(seats.pop());
        assert_eq!(counts(&levels, "busy"), (2, 3));
        drop(seats.pop());
        let [first, second] = waiting;
        let first = first.await.unwrap().ok().unwrap();
        assert_eq!(counts(&levels, "busy"), (2, 2));
        // A request that is cancelled while queued leaves nothing behind.
        second.abort();
        let _ = second.await;
        assert_eq!(counts(&levels, "busy"), (2, 1));
        drop(seats.pop());
        let turn = other.await.unwrap().ok().unwrap();
        assert_eq!(counts(&levels, "busy"), (2, 0));
        // The wait times out.
        let late = enter("busy", "a");
        assert_eq!(late.await.unwrap().err(), Some(Refusal::TimeOut));
        drop((first, turn, lent, own));
        assert_eq!((counts(&levels, "busy"), counts(&levels, "lender")), ((0, 0), (0, 0)));
        let mut text = String::new();
        levels.write_metrics(&mut text);
        for line in [
            "apiserver_flowcontrol_nominal_limit_seats{priority_level=\"busy\"} 2\n",
            "apiserver_flowcontrol_dispatched_requests_total{flow_schema=\"s\",priority_level=\"busy\"} 5\n",
            "apiserver_flowcontrol_rejected_requests_total{flow_schema=\"s\",priority_level=\"busy\",reason=\"queue-full\"} 1\n",
            "apiserver_flowcontrol_rejected_requests_total{flow_schema=\"s\",priority_level=\"busy\",reason=\"time-out\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
        let dumped = super::super::dump::table(&levels.dump("dump_priority_levels").unwrap());
        let line = "busy,              0,            true,   false,       0,               0,                 5,                  1,                1,                1";
        assert_eq!(dumped.lines().nth(1), Some(line), "{dumped}");
        // A level without a configuration is removed.
        levels.set([&lender].into_iter());
        assert!(!levels.lock().levels.contains_key("busy"));
    }

    #[tokio::test(start_paused = true)]
    async fn wide_requests() {
        let levels = Levels::new(40);
        let queuing = Some(Queuing { queues: 1, hand: 1, length: 9 });
        levels.set([&level("l", 1, 0, queuing)].into_iter());
        let (name, schema): (Arc<str>, Arc<str>) = ("l".into(), "s".into());
        let enter = |width| {
            let (levels, name, schema) = (levels.clone(), name.clone(), schema.clone());
            tokio::spawn(async move { levels.enter(Claim { width, ..claim(&name, &schema) }, TIMEOUT).await })
        };
        // 15% of 40 caps a request at 6 seats. So the seventh request waits, and so does the one behind it.
        let mut seats = Vec::new();
        for (width, executing) in [(10, 6), (10, 12), (3, 15), (10, 21), (10, 27), (10, 33), (5, 38)] {
            seats.push(enter(width).await.unwrap().ok().unwrap());
            assert_eq!(counts(&levels, "l"), (executing, 0));
        }
        let (wide, narrow) = (enter(10), enter(1));
        tokio::task::yield_now().await;
        assert_eq!(counts(&levels, "l"), (38, 2));
        let gauges = || {
            let mut text = String::new();
            levels.write_metrics(&mut text);
            ["executing_seats", "executing_requests", "inqueue_seats", "inqueue_requests"].map(|name| {
                let name = format!(
                    "apiserver_flowcontrol_current_{name}{{flow_schema=\"s\",priority_level=\"l\"}} "
                );
                text.lines().find_map(|line| line.strip_prefix(&name)?.parse::<u32>().ok()).unwrap()
            })
        };
        assert_eq!(gauges(), [38, 7, 7, 2]);
        drop(seats.remove(0));
        let (wide, narrow) = (wide.await.unwrap().ok().unwrap(), narrow.await.unwrap().ok().unwrap());
        assert_eq!(counts(&levels, "l"), (39, 0));
        drop((seats, wide, narrow));
        assert_eq!((counts(&levels, "l"), gauges()), ((0, 0), [0; 4]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wide_request_that_gives_up_makes_way() {
        let levels = Levels::new(40);
        let only = level("only", 1, 0, Some(Queuing { queues: 1, hand: 1, length: 9 }));
        levels.set([&only].into_iter());
        let enter =
            |width, time_limit| levels.enter(Claim { width, ..claim(&only.name, &only.name) }, time_limit);
        let mut seats = Vec::new();
        for _ in 0..6 {
            seats.push(enter(6, TIMEOUT).await.ok().unwrap());
        }
        let (wide, narrow) = tokio::join!(enter(6, TIMEOUT / 2), enter(1, TIMEOUT));
        assert_eq!((wide.err(), narrow.as_ref().err()), (Some(Refusal::TimeOut), None));
    }

    #[test]
    fn no_request_uses_the_old_rules_during_an_update() {
        let disk = Arc::new(etcd::disk::SimDisk::seeded(1));
        let (store, _writer) = etcd::Store::open(etcd::Config::default(), disk).unwrap();
        let control = super::super::FlowControl::new(true, (1, 1), TIMEOUT);
        let key = ("prioritylevelconfigurations".to_owned(), "new".to_owned());
        control.objects.lock().unwrap().insert(key, tree::json!({"metadata": {"name": "new"}}));
        control.changed.store(true, std::sync::atomic::Ordering::Release);
        let knows = || {
            control.catch_up(&store);
            control.rules.load().levels().any(|level| &*level.name == "new")
        };
        std::thread::scope(|threads| {
            // Halts the first request before it puts the new rules in place.
            let halt = control.levels.lock();
            let first = threads.spawn(knows);
            while control.objects.try_lock().is_ok() {
                std::thread::sleep(Duration::from_millis(1));
            }
            let second = threads.spawn(knows);
            // Gives a request that fails to wait the time to get through. The outcome does not depend on the
            // duration.
            std::thread::sleep(Duration::from_millis(100));
            drop(halt);
            assert!(first.join().unwrap() && second.join().unwrap());
        });
    }
}
