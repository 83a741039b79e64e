//! An `LD_PRELOAD` library that records the changes that power loss could undo. It must not be
//! linked into any program.
//!
//! For every file under `LEVERET_POWER_DIR`, it journals the data replaced by each write and every
//! directory change, into the directory `LEVERET_POWER_LOG`. Syncs are journaled but not executed.
//! `leveret_tests::power` reads the journal and simulates the power cut.
//!
//! `LEVERET_POWER_FAIL` injects errors:
//!
//! - `ENOSPC:17` fails the 17th write and all later ones.
//! - `EIO:17` fails only the 17th write.
//! - `EIO-SYNC:17` fails the 17th sync.
//! - `EIO-DROP:17` also marks the writes of that sync as readable but never durable, as on Linux.
//! - `EIO-DROP:17:db/*.log` counts only the syncs of matching files.
//!
//! Independently of the above, `LEVERET_BAD_SECTOR=DEVICE:INODE:OFFSET` fails every read of that
//! byte of that file with `EIO`.

mod bad_sector;
mod hooks;
mod journal;
mod state;
mod system;
