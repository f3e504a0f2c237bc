//! A member that is rebuilt loses its power at the moment at which it has caught up.

use super::entropy;
use super::fabric::Link;
use super::machine::Promise;
use super::rng::Rng;
use super::world::{Outcome, World};

/// The first node: its log begins with a membership in which it alone votes.
const FIRST: usize = 0;

/// Who votes by the member's own log when it begins to take part in elections again, and after the power cut.
fn voters_around_the_cut(seed: u64) -> Outcome<[Vec<proto::NodeId>; 2]> {
    entropy::seed_this_thread(seed);
    let mut world = World::new(&mut Rng::new(seed), 4, Promise::Kept)?;
    world.form()?;
    world.kill(FIRST);
    world.until("another one leads", |world| world.leader().is_some())?;
    // What the others have committed is applied without waiting for this disk.
    world.nodes[FIRST].machine.set_stall(300);
    world.rebuild(FIRST)?;
    world.until("it has given its database up", |world| world.is_rebuilding(FIRST))?;
    world.until("it has caught up", |world| !world.is_rebuilding(FIRST))?;
    let before = world.voters(FIRST);
    world.cut_power(FIRST);
    let cut = Link { cut: true, ..Link::GOOD };
    for other in 1..world.nodes.len() {
        world.net.set_link(other, FIRST, cut);
        world.net.set_link(FIRST, other, cut);
    }
    world.restart(FIRST)?;
    world.until("it starts", |world| world.cluster(FIRST).is_some())?;
    let later = world.now + 20;
    world.until("it has looked at its log", |world| world.now >= later)?;
    Ok([before, world.voters(FIRST)])
}

#[test]
fn who_may_stand_for_election_again_keeps_what_it_was_given() {
    for seed in 1..=6 {
        // On a fresh thread, as each simulation: all that a thread keeps begins with the seed.
        let simulation = std::thread::spawn(move || voters_around_the_cut(seed));
        let [before, after] = simulation.join().expect("no panic").expect("all members answer");
        assert!(!before.is_empty(), "seed {seed}");
        // Like any follower, it may lose later changes, such as the promotion of its replacement.
        assert!(
            !after.is_empty() && !after.contains(&proto::NodeId(1)),
            "seed {seed}: it lost the entry that removed its vote: {before:?} became {after:?}"
        );
    }
}
