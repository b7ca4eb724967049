use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 50));

fn mac(node: usize) -> Mac {
    [2, 0, 0, 0, 0, node as u8]
}

fn node_ip(node: usize) -> IpAddr {
    [192, 0, 2, node as u8 + 1].into()
}

/// Three machines in simulated time. Each is on one of several networks, and may have a running participant.
struct Simulation {
    participants: [Option<Participant>; 3],
    networks: [u8; 3],
    now: Instant,
}

impl Simulation {
    /// Node 0 is the holder in term 1, and all have been running for a while.
    fn new() -> Simulation {
        let mut simulation =
            Simulation { participants: Default::default(), networks: [0; 3], now: Instant::now() };
        simulation.deliver_lease(1, 0, &[0, 1, 2]);
        assert_eq!(simulation.run(10), [0]);
        simulation
    }

    /// The standbys are the nodes after the holder. A node that gets the Lease starts, if it was stopped.
    fn deliver_lease(&mut self, term: u32, holder: usize, to: &[usize]) {
        for &node in to {
            let claim = Claim { term, rank: ((node + 3 - holder) % 3) as u8 };
            let role = Role { claim, has_rivals: true, holder_ip: Some(node_ip(holder)), is_saved: false };
            let participant =
                self.participants[node].get_or_insert_with(|| Participant::new(ADDRESS, role, self.now));
            participant.set_role(role, self.now);
        }
    }

    fn active(&self) -> Vec<usize> {
        let is_active =
            |node: &usize| self.participants[*node].as_ref().is_some_and(|it| it.active_claim().is_some());
        (0..3).filter(is_active).collect()
    }

    fn reply(&self, node: usize, is_probe: bool) -> Option<Mac> {
        self.participants[node].as_ref()?.reply(mac(node), is_probe)
    }

    fn send(&mut self, from: usize, to: usize, address: IpAddr, kind: AdvertisementKind) {
        if self.networks[from] == self.networks[to]
            && let Some(participant) = &mut self.participants[to]
        {
            participant.hear(Advertisement { address, mac: mac(from), kind }, mac(to), self.now);
        }
    }

    fn act(&mut self, node: usize, other: usize, action: Action) {
        match action {
            Action::Announce(claim) => {
                self.send(node, other, ADDRESS, AdvertisementKind::Announcement(Some(claim)))
            }
            Action::Probe { address, to } => {
                let has_it =
                    address == node_ip(other) || (address == ADDRESS && self.reply(other, true).is_some());
                if has_it && to.is_none_or(|to| to == mac(other)) {
                    self.send(other, node, address, AdvertisementKind::Reply);
                }
            }
        }
    }

    /// Returns the active nodes after some seconds.
    fn run(&mut self, seconds: u32) -> Vec<usize> {
        for _ in 0..seconds * 10 {
            self.now += Duration::from_millis(100);
            while self.participants.iter().flatten().any(|it| it.due() <= self.now) {
                // All tick before any hears, so that announcements can cross.
                let due =
                    self.participants.each_mut().map(|it| it.as_mut().filter(|it| it.due() <= self.now));
                let actions = due.map(|it| it.map(|it| it.tick(self.now)).unwrap_or_default());
                for (node, other) in (0..3).flat_map(|node| (0..3).map(move |other| (node, other))) {
                    actions[node].iter().for_each(|action| self.act(node, other, *action));
                }
            }
        }
        self.active()
    }

    fn cut_power(&mut self, node: usize) {
        (self.participants[node], self.networks[node]) = (None, 100 + node as u8);
    }
}

#[test]
fn the_standbys_take_over_in_their_order_without_a_server() {
    let mut simulation = Simulation::new();
    simulation.cut_power(0);
    assert_eq!(simulation.run(4), [1]);
    assert_eq!(simulation.run(60), [1]);
    simulation.cut_power(1);
    assert_eq!(simulation.run(5), [2]);
}

#[test]
fn a_restart_of_the_holder_moves_nothing_but_a_stop_does() {
    let mut simulation = Simulation::new();
    simulation.participants[0] = None;
    assert!(simulation.run(14).is_empty());
    simulation.deliver_lease(1, 0, &[0]);
    assert_eq!(simulation.run(10), [0]);
    simulation.participants[0] = None;
    assert_eq!(simulation.run(18), [1]);
    simulation.deliver_lease(1, 0, &[0]);
    assert_eq!(simulation.run(1), [0]);
}

#[test]
fn standbys_reply_for_a_holder_only_while_its_kernel_runs_without_its_process() {
    let mut simulation = Simulation::new();
    let replies = |simulation: &Simulation| {
        Vec::from_iter((1..3).filter_map(|node| simulation.reply(node, false).filter(|it| *it != mac(node))))
    };
    assert!(replies(&simulation).is_empty());
    simulation.participants[0] = None;
    for seconds in [2, 5, 5] {
        simulation.run(seconds);
        assert_eq!(replies(&simulation), [mac(0); 2]);
    }
    simulation.deliver_lease(1, 0, &[0]);
    assert_eq!((simulation.run(1), replies(&simulation)), (vec![0], vec![]));
    simulation.cut_power(0);
    for _ in 0..10 {
        simulation.run(1);
        assert!(replies(&simulation).is_empty());
    }
}

#[test]
fn a_holder_with_an_old_lease_gives_way_and_is_the_last_resort() {
    let mut simulation = Simulation::new();
    simulation.deliver_lease(2, 1, &[1, 2]);
    assert_eq!(simulation.run(1), [1]);
    assert_eq!(simulation.run(60), [1]);
    simulation.cut_power(1);
    assert_eq!(simulation.run(5), [2]);
    simulation.cut_power(2);
    assert_eq!(simulation.run(5), [0]);
}

#[test]
fn a_standby_on_another_network_stays_out() {
    let mut simulation = Simulation::new();
    simulation.cut_power(1);
    simulation.deliver_lease(1, 0, &[1]);
    assert_eq!(simulation.run(120), [0]);
}

#[test]
fn after_a_boot_without_a_server_a_standby_takes_over_from_a_holder_that_it_has_never_heard() {
    for (is_holder_up, expect) in [(true, 0), (false, 1)] {
        let mut simulation = Simulation::new();
        if !is_holder_up {
            simulation.cut_power(0);
        }
        for standby in simulation.participants[1..].iter_mut().flatten() {
            *standby = Participant::new(ADDRESS, Role { is_saved: true, ..standby.role() }, simulation.now);
        }
        assert_eq!(simulation.run(20), [expect]);
        assert_eq!(simulation.run(60), [expect]);
        simulation.networks[0] = 0;
        simulation.deliver_lease(1, 0, &[0, 1, 2]);
        assert_eq!(simulation.run(1), [0]);
    }
}

#[test]
fn only_a_standby_gives_way_to_another_program() {
    let mut simulation = Simulation::new();
    simulation.send(2, 0, ADDRESS, AdvertisementKind::Announcement(None));
    assert_eq!(simulation.active(), [0]);
    simulation.participants[0] = None;
    assert_eq!(simulation.run(18), [1]);
    simulation.send(0, 1, ADDRESS, AdvertisementKind::Announcement(None));
    assert!(simulation.active().is_empty());
}

#[test]
fn the_encoding_of_a_claim_stays() {
    let (claim, bytes) = (Claim { term: 0x6b3c_0102, rank: 2 }, [0xce, 2, 0x6b, 0x3c, 1, 2]);
    assert_eq!((claim.encode(), Claim::decode(bytes)), (bytes, Some(claim)));
    assert_eq!((Claim::decode([0; 6]), Claim::decode([0xff; 6])), (None, None));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn whatever_leases_and_partitions_came_before_each_network_has_one_active_node(
        steps in prop::collection::vec(
            (prop::array::uniform3(0..2_u8), 0..3_usize, prop::sample::subsequence(vec![0, 1, 2], 0..=3), 0..8_u32),
            1..8,
        ),
    ) {
        let mut simulation = Simulation::new();
        for (term, (networks, holder, to, seconds)) in (2..).zip(steps) {
            simulation.networks = networks;
            simulation.deliver_lease(term, holder, &to);
            simulation.run(seconds);
        }
        for (seconds, expect) in [(4, 0..=1), (20, 1..=1)] {
            let active = simulation.run(seconds);
            for network in simulation.networks {
                let count = active.iter().filter(|node| simulation.networks[**node] == network).count();
                prop_assert!(expect.contains(&count), "{:?} are active", active);
            }
        }
    }
}
