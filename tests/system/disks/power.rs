//! Power cuts under load, on one node, two, or all at once.
//!
//! Each cycle cuts the power while clients write, kills the nodes, remounts the disks and restarts.
//! It then checks that acknowledged writes are present, rejected ones are absent, the counter is
//! correct and the replicas are equal. A final pass checks all cycles again.

use std::sync::Barrier;
use std::time::{Duration, Instant};

use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::wait_for;
use raftkv_test_support::random::Random;

use super::namespace::{Machines, Namespace};
use super::shutdown::shut_down;

/// Large enough for the writes of a hundred cycles. The image is sparse, so unused space takes no
/// memory.
const DISK_BYTES: u64 = 1 << 30;
/// Clients that always have a request in flight, but do not fill the disks.
const MIX: Mix =
    Mix { resp: 6, http: 2, pipeline: 16, ballast: 16 << 10, pause: Duration::from_millis(8) };
/// How long the clients write before a cut, at the most.
const WRITING_MS_MAX: u64 = 300;
const PROGRESS: Duration = Duration::from_secs(10);

/// Runs `cycles` power cuts. The seed selects their victims and their timing.
pub(crate) fn cut(namespace: &Namespace, cycles: u64, seed: u64) {
    println!("power cuts: seed {seed}");
    let mut random = Random::for_part(seed, "power");
    let mut machines = Machines::start(namespace, DISK_BYTES);
    let load = Load::start(&machines.cluster, MIX);
    let mut cuts = [0; 3];
    let mut checked = load.ledger().position();
    let mut said = Instant::now();
    for cycle in 1..=cycles {
        let victims = draw_victims(&mut random);
        let _told = Cycle { cycle, victims: victims.clone() };
        cuts[victims.len() - 1] += 1;
        load.wait_for_progress();
        std::thread::sleep(Duration::from_millis(random.below_u64(WRITING_MS_MAX)));
        cut_at_once(&machines, &victims, random.one_in(4));
        // A real power cut also kills the process. If only the disk disappears, the node must
        // notice that and exit by itself.
        if random.one_in(2) {
            wait_until_noticed(&mut machines, &victims);
        }
        victims.iter().for_each(|at| machines.cluster.nodes[*at].kill_if_running());
        if victims.len() == 1 && random.one_in(2) {
            load.wait_for_progress();
        }
        for at in &victims {
            machines.remount(*at);
            machines.cluster.nodes[*at].start();
        }
        load.wait_for_progress();
        let pause = load.pause();
        let ledger = load.ledger();
        ledger.check_after(&machines.cluster, &checked);
        machines.cluster.assert_converged();
        checked = ledger.position();
        drop(pause);
        if said.elapsed() > PROGRESS {
            said = Instant::now();
            let acknowledged = ledger.acknowledged();
            println!("... {cycle} of {cycles} cycles, {acknowledged} acknowledged writes");
        }
    }
    let ledger = load.stop();
    ledger.check(&machines.cluster);
    machines.cluster.assert_converged();
    let [one, two, all] = cuts;
    println!(
        "power cuts: {cycles} cycles ({one} of one machine, {two} of two, {all} of all), \
         {} acknowledged writes, none missing",
        ledger.acknowledged()
    );
}

/// Waits until the victims exit because their disks are gone. A node notices only when it writes,
/// so this waits for at most two: once they have exited, the third has nothing to write.
fn wait_until_noticed(machines: &mut Machines, victims: &[usize]) {
    let mut left = victims.to_vec();
    while left.len() > victims.len().saturating_sub(2) {
        let at = wait_for("the end of a node whose disk is gone", || {
            left.iter().position(|at| machines.cluster.nodes[*at].ended().is_some())
        });
        let why = machines.end_of(left.remove(at));
        let known = ["; the node stops", "(SIGBUS)", "were not made durable"];
        assert!(known.iter().any(|known| why.contains(known)), "{why}");
    }
}

/// A guard that prints the cycle and its victims if the cycle fails.
struct Cycle {
    cycle: u64,
    victims: Vec<usize>,
}

impl Drop for Cycle {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("this was cycle {}, with a cut of machines {:?}", self.cycle, self.victims);
        }
    }
}

/// Draws one machine, two, or all.
fn draw_victims(random: &mut Random) -> Vec<usize> {
    let mut victims = vec![0, 1, 2];
    for _ in 0..random.below_u64(3) {
        victims.remove(usize::try_from(random.below_u64(victims.len() as u64)).unwrap());
    }
    victims
}

/// Cuts the power of these machines in the same moment.
fn cut_at_once(machines: &Machines, victims: &[usize], flush_log: bool) {
    let moment = Barrier::new(victims.len());
    std::thread::scope(|scope| {
        for at in victims {
            let disk = machines.disks[*at].open();
            let moment = &moment;
            scope.spawn(move || {
                moment.wait();
                shut_down(&disk, flush_log);
            });
        }
    });
}
