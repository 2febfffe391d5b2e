use std::{
    sync::{Barrier, Once},
    thread,
};

use super::*;
use crate::fault::FaultFs;

const CHUNK: u64 = 4 << 10;
const END: u64 = 4 * CHUNK;

/// The space of a log whose active segment is full.
fn at_end_of_segment(ahead_bytes: u64) -> Space {
    let fs = FaultFs::new();
    let dir = Path::new("/log");
    fs.create_dir_all(dir).unwrap();
    let options =
        SpaceOptions { segment_bytes: END, ahead_bytes, chunk_bytes: CHUNK, max_spares: 1 };
    let space = Space::new(Arc::new(fs), dir, options, Vec::new());
    space.set_active(space.take_next(END).unwrap().file, END, END, END);
    space
}

/// A file whose first write meets the test at `started`, and then waits for it at `resumed`.
struct PausedFile {
    file: Arc<dyn File>,
    first_write: Once,
    started: Barrier,
    resumed: Barrier,
}

impl PausedFile {
    fn new(file: Arc<dyn File>) -> Self {
        Self { file, first_write: Once::new(), started: Barrier::new(2), resumed: Barrier::new(2) }
    }
}

impl File for PausedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.first_write.call_once(|| {
            self.started.wait();
            self.resumed.wait();
        });
        self.file.write_at(bytes, offset)
    }

    fn allocate(&self, _range: Range<u64>) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[test]
fn no_file_is_created_while_the_writer_goes_on_to_the_next_segment() {
    let space = at_end_of_segment(CHUNK);
    let next = space.take_next(CHUNK).unwrap();
    assert!(!space.step().unwrap());
    assert_eq!(space.spares(), 0);
    space.set_active(next.file, END, END, END);
    assert!(space.step().unwrap());
    assert_eq!(space.spares(), 1);
}

#[test]
fn a_bulk_write_gets_no_space_that_is_still_being_filled_with_zeros() {
    for fills_before_switch in [false, true] {
        let space = at_end_of_segment(2 * CHUNK);
        let next = space.take_next(CHUNK).unwrap();
        let paused = Arc::new(PausedFile::new(next.file.clone()));
        space.return_next(Spare { file: paused.clone(), ..next });
        let switch = || space.set_active(space.take_next(CHUNK).unwrap().file, 0, CHUNK, END);
        let ready = || space.lock().active.as_ref().unwrap().ready;

        let ready_during_fill = thread::scope(|scope| {
            (!fills_before_switch).then(switch);
            scope.spawn(|| space.step().unwrap());
            paused.started.wait();
            fills_before_switch.then(switch);
            scope.spawn(|| space.allocate_bulk(&*paused, 0..END));
            // That thread keeps the lock from here until it either waits or has taken the space.
            while space.lock().bulk.is_none() {
                thread::yield_now();
            }
            let ready = ready();
            paused.resumed.wait();
            ready
        });
        assert_eq!((ready_during_fill, ready()), (CHUNK, END), "{fills_before_switch}");
    }
}
