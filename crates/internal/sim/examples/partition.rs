//! Cuts one of three nodes off while a client writes, and shows that it has the value after the partition ends.

use std::time::Duration;

use quorate_node::{Command, WriteCommand};
use quorate_record::Key;
use quorate_simulator::{World, WorldOptions};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut world = World::new(WorldOptions { seed: 42, nodes: 3, ..WorldOptions::default() });
    world.run_for(Duration::from_secs(1));

    for other in [0, 1] {
        world.cut(2, other);
        world.cut(other, 2);
    }
    let key = Key::new("cat")?;
    let write = WriteCommand::new(key.clone(), Some("meow".into()));
    let request = world.submit(0, Command::Write(write));
    world.run_for(Duration::from_secs(2));
    println!("#{request}: {:?}", world.take_results());
    assert!(world.record(2, &key).is_none(), "n3 is cut off");

    world.join_all();
    world.run_for(Duration::from_secs(10));
    println!("n3 has {:?}", world.record(2, &key));
    assert_eq!(world.record(2, &key), world.record(0, &key));
    assert!(world.broken().is_empty(), "{:?}", world.broken());
    Ok(())
}
