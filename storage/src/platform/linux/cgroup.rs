//! The memory and CPU limits of the process' cgroup, in versions 1 and 2.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// Returns the smallest limit in bytes on the process' cgroup and its ancestors. See cgroups(7) and
/// proc_pid_mountinfo(5) for the formats.
pub(super) fn memory_limit(cgroups: &str, mountinfo: &str) -> Option<u64> {
    groups(cgroups, mountinfo, "memory").filter_map(|group| memory_of_group(&group)).min()
}

/// As [`memory_limit`], for the CPU quota in thousandths of a core.
pub(super) fn cpu_limit(cgroups: &str, mountinfo: &str) -> Option<u64> {
    groups(cgroups, mountinfo, "cpu").filter_map(|group| cpu_of_group(&group)).min()
}

/// Returns for how many microseconds the CPU quotas of those cgroups have throttled them in total.
pub(super) fn throttled_us(cgroups: &str, mountinfo: &str) -> Option<u64> {
    let times = groups(cgroups, mountinfo, "cpu").filter_map(|group| throttled_us_of_group(&group));
    times.reduce(u64::saturating_add)
}

/// Returns the directories of the process' cgroup and of its ancestors, for one controller.
fn groups(cgroups: &str, mountinfo: &str, controller: &str) -> impl Iterator<Item = PathBuf> {
    mountinfo.lines().filter_map(move |mount| groups_in_mount(cgroups, mount, controller)).flatten()
}

fn groups_in_mount(cgroups: &str, mount: &str, controller: &str) -> Option<Vec<PathBuf>> {
    let (location, filesystem) = mount.split_once(" - ")?;
    let controller = match filesystem.split(' ').next()? {
        "cgroup2" => "",
        "cgroup" if filesystem.split([' ', ',']).any(|option| option == controller) => controller,
        _ => return None,
    };
    let path = cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(Path::new(path))
    })?;
    let mut fields = location.split(' ').skip(3);
    let (root, mount_point) = (fields.next()?, Path::new(fields.next()?));
    // A container may see its own cgroup at the mount point, and the host's path in `cgroups`.
    let below = path.strip_prefix(root).unwrap_or(Path::new(""));
    Some(below.ancestors().map(|group| mount_point.join(group)).collect())
}

fn throttled_us_of_group(directory: &Path) -> Option<u64> {
    let stat = read_to_string(directory.join("cpu.stat")).ok()?;
    let field = |name| stat.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
    // Version 1 counts nanoseconds.
    field("throttled_usec ").or_else(|| Some(field("throttled_time ")? / 1_000))
}

fn cpu_of_group(directory: &Path) -> Option<u64> {
    let read = |name| read_to_string(directory.join(name)).unwrap_or_default();
    // A quota and its period. Without a limit, the quota is `max` in version 2 and -1 in version 1.
    let text = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"].map(read).join(" ");
    let mut numbers = text.split_whitespace().map(|word| word.parse::<u64>().ok());
    numbers.next()??.saturating_mul(1_000).checked_div(numbers.next()??)
}

fn memory_of_group(directory: &Path) -> Option<u64> {
    let read = |name| read_to_string(directory.join(name)).unwrap_or_default();
    let own = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(read);
    // Version 1 also reports the limit of ancestors that are not mounted.
    let stat = read("memory.stat");
    let inherited = stat.lines().filter_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    own.iter().map(|text| text.trim()).chain(inherited).filter_map(|text| text.parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(cgroups: &str, root: &str, filesystem: &str, files: &[(&str, &str)]) -> Option<u64> {
        query(memory_limit, [cgroups, root, filesystem], files)
    }

    fn query(
        limit: fn(&str, &str) -> Option<u64>,
        [cgroups, root, filesystem]: [&str; 3],
        files: &[(&str, &str)],
    ) -> Option<u64> {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(dir.path().join("pod/app")).expect("a directory");
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).expect("a file");
        }
        let mount_point = dir.path().display();
        limit(cgroups, &format!("30 24 0:26 {root} {mount_point} rw - {filesystem}\n"))
    }

    #[test]
    fn cpu_quota_is_read_in_both_versions() {
        let version_2 = ["0::/pod/app\n", "/", "cgroup2 cgroup2 rw"];
        let files = [("pod/app/cpu.max", "max 100000\n"), ("pod/cpu.max", "20000 100000\n")];
        assert_eq!(query(cpu_limit, version_2, &files), Some(200));
        assert_eq!(query(cpu_limit, version_2, &files[..1]), None);
        let version_1 = ["5:cpu,cpuacct:/docker/1\n", "/docker/1", "cgroup cgroup rw,cpu,cpuacct"];
        let files = |quota| [("cpu.cfs_quota_us", quota), ("cpu.cfs_period_us", "50000\n")];
        assert_eq!(query(cpu_limit, version_1, &files("75000\n")), Some(1_500));
        assert_eq!(query(cpu_limit, version_1, &files("-1\n")), None);
    }

    #[test]
    fn throttled_time_is_read_in_both_versions() {
        let version_2 = ["0::/pod/app\n", "/", "cgroup2 cgroup2 rw"];
        let stat = "nr_throttled 2\nthrottled_usec 70\n";
        let files = [("pod/app/cpu.stat", stat), ("pod/cpu.stat", stat), ("cpu.stat", "")];
        assert_eq!(query(throttled_us, version_2, &files), Some(140));
        assert_eq!(query(throttled_us, version_2, &files[2..]), None);
        let version_1 = ["5:cpu,cpuacct:/docker/1\n", "/docker/1", "cgroup cgroup rw,cpu,cpuacct"];
        let files = [("cpu.stat", "throttled_time 9000\n")];
        assert_eq!(query(throttled_us, version_1, &files), Some(9));
    }

    #[test]
    fn cgroup_v2_limit_is_the_smallest_among_the_ancestors() {
        let files =
            [("pod/app/memory.max", "max\n"), ("pod/memory.max", "500\n"), ("memory.max", "900\n")];
        assert_eq!(limit("0::/pod/app\n", "/", "cgroup2 cgroup2 rw", &files), Some(500));
        assert_eq!(limit("0::/\n", "/", "cgroup2 cgroup2 rw", &files), Some(900));
        assert_eq!(limit("0::/pod/app\n", "/", "cgroup2 cgroup2 rw", &files[..1]), None);
    }

    #[test]
    fn cgroup_v1_limit_is_found_inside_a_container() {
        let (cgroups, filesystem) = ("5:cpu:/\n4:memory:/docker/1\n", "cgroup cgroup rw,memory");
        let files = [
            ("memory.limit_in_bytes", "700\n"),
            ("memory.stat", "rss 1\nhierarchical_memory_limit 600\n"),
        ];
        assert_eq!(limit(cgroups, "/docker/1", filesystem, &files[..1]), Some(700));
        assert_eq!(limit(cgroups, "/docker/1", filesystem, &files), Some(600));
    }
}
