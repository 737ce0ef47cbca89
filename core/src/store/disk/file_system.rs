//! Durability guarantees of the underlying file system, and the inode attribute that makes writes synchronous.
//!
//! On Linux, sled treats a write as durable after `sync_file_range`, which neither commits metadata nor flushes the
//! device's cache. It then overwrites the segments that this write replaced. Sled opens its log itself, so `O_DSYNC`
//! cannot be passed. The inode attribute `FS_SYNC_FL` has the same effect, and the file's owner may set it.
//!
//! On other systems sled calls `fsync` after each write, and needs no attribute.

#[cfg(target_os = "linux")]
pub(super) use self::linux::{is_volatile, make_synchronous};

/// Returns false, because volatile file systems are detected only on Linux.
#[cfg(not(target_os = "linux"))]
pub(super) fn is_volatile(_: &std::path::Path) -> bool {
    false
}

/// Does nothing, because sled syncs each write here.
#[cfg(not(target_os = "linux"))]
pub(super) fn make_synchronous(_: &std::fs::File) -> Result<(), String> {
    Ok(())
}

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::{self, File};
    use std::os::fd::AsRawFd as _;
    use std::path::Path;

    use rustix::fs::{IFlags, StatVfsMountFlags, fstatfs, fstatvfs, ioctl_getflags, ioctl_setflags};

    // The magic numbers of `statfs(2)`.
    const EXT4: u32 = 0xef53;
    const XFS: u32 = 0x5846_5342;
    const BTRFS: u32 = 0x9123_683e;
    const F2FS: u32 = 0xf2f5_2010;
    const OVERLAY: u32 = 0x794c_7630;
    const TMPFS: u32 = 0x0102_1994;
    const RAMFS: u32 = 0x8584_58f6;

    /// File systems that turn the attribute into `S_SYNC`, which the kernel's `generic_write_sync` obeys.
    ///
    /// An overlay passes the attribute and the writes to its upper file system. A successful ioctl alone proves
    /// nothing, because FUSE forwards it to a server that need not act on it.
    const SYNCHRONOUS: [u32; 5] = [EXT4, XFS, BTRFS, F2FS, OVERLAY];

    /// Returns whether a directory is on a file system on which `fsync` makes nothing durable.
    pub(in super::super) fn is_volatile(dir: &Path) -> bool {
        File::open(dir).is_ok_and(|dir| match magic(&dir) {
            Ok(TMPFS | RAMFS) => true,
            Ok(OVERLAY) => mount_options(&dir).is_some_and(|options| {
                options.split(',').any(|option| matches!(option, "volatile" | "fsync=volatile"))
            }),
            _ => false,
        })
    }

    /// Makes each write to a file durable before it returns, through any handle. The error says why it cannot.
    ///
    /// On ext4, XFS and F2FS, new files inherit the attribute of their directory.
    pub(in super::super) fn make_synchronous(file: &File) -> Result<(), String> {
        let magic =
            magic(file).map_err(|error| format!("the type of the file system is unknown ({error})"))?;
        if !SYNCHRONOUS.contains(&magic) {
            return Err(format!("its file system (type {magic:#x}) is not known to support them"));
        }
        let is_mounted_sync =
            fstatvfs(file).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::SYNCHRONOUS));
        match set_attribute(file) {
            Ok(true) => Ok(()),
            _ if is_mounted_sync && magic != OVERLAY => Ok(()),
            Ok(false) => Err("its file system ignores the attribute".to_owned()),
            Err(error) => Err(format!("setting the attribute failed ({error})")),
        }
    }

    /// Sets the attribute, and returns whether the file then has it.
    fn set_attribute(file: &File) -> rustix::io::Result<bool> {
        let flags = ioctl_getflags(file)?;
        if !flags.contains(IFlags::SYNC) {
            ioctl_setflags(file, flags | IFlags::SYNC)?;
        }
        Ok(ioctl_getflags(file)?.contains(IFlags::SYNC))
    }

    fn magic(file: &File) -> rustix::io::Result<u32> {
        // The field's width and sign depend on the platform, and all magic numbers have 32 bits.
        Ok(fstatfs(file)?.f_type as u32)
    }

    /// Returns the superblock options of the mount that holds a file: see `proc_pid_mountinfo(5)`.
    fn mount_options(file: &File) -> Option<String> {
        let handle = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
        let id = handle.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
        let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let mount = mounts.lines().find(|line| line.split(' ').next() == Some(id))?;
        mount.rsplit(' ').next().map(str::to_owned)
    }
}
