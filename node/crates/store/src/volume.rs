//! Identifies the volume of a file by what Linux reports of its block device.

use std::path::Path;

use rustix::fs::{major, minor};

/// The attributes that identify a device: those of LVM, NVMe, SCSI, virtio and loop devices.
const ATTRIBUTES: [&str; 5] = ["dm/uuid", "wwid", "device/wwid", "serial", "loop/backing_file"];

/// Returns the id of the volume with this device number, if it has one.
///
/// Unlike the UUID of a file system, it is not part of the data, so a snapshot has another one.
pub(crate) fn id(device: u64) -> Option<String> {
    id_in(Path::new(&format!("/sys/dev/block/{}:{}", major(device), minor(device))))
}

/// Reads the id from the directory of a device in sysfs.
fn id_in(device: &Path) -> Option<String> {
    let is_partition = device.join("partition").exists();
    let disk = if is_partition { device.join("..") } else { device.to_owned() };
    ATTRIBUTES.iter().find_map(|attribute| {
        let text = std::fs::read_to_string(disk.join(attribute)).ok()?;
        Some(text.trim().to_owned()).filter(|id| !id.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_partition_has_the_id_of_its_disk() {
        let sysfs = tempfile::tempdir().unwrap();
        let disk = sysfs.path().join("nvme0n1");
        let link = sysfs.path().join("259:1");
        fs::create_dir_all(disk.join("nvme0n1p1")).unwrap();
        fs::write(disk.join("nvme0n1p1/partition"), "1\n").unwrap();
        std::os::unix::fs::symlink(disk.join("nvme0n1p1"), &link).unwrap();
        fs::write(disk.join("serial"), "\n").unwrap();
        assert_eq!(id_in(&link), None);
        fs::write(disk.join("wwid"), "eui.0025\n").unwrap();
        assert_eq!(id_in(&link).as_deref(), Some("eui.0025"));
        assert_eq!(id_in(&disk), id_in(&link));
    }
}
