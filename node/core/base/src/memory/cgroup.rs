//! The memory that Linux allows this process: the least of the machine's memory and the limits of
//! its cgroups.
//!
//! Invariant: a file that is missing or cannot be understood means no limit. Must not know what the
//! limit is used for.

use std::path::Path;

/// The limit of this process in bytes; `None` where it cannot be read, as on other operating
/// systems.
pub fn limit_bytes() -> Option<u64> {
    limit_in(|path| std::fs::read_to_string(path).ok())
}

fn limit_in(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| total_bytes(&text));
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // A container may see its own cgroup at the root of the mount, under the path that it has on
    // the host.
    let files = cgroups.lines().filter_map(memory_cgroup).flat_map(|(mount, path, name)| {
        Path::new(path).ancestors().map(move |dir| Path::new(mount).join(dir).join(name))
    });
    files.filter_map(|file| read(&file)?.trim().parse().ok()).chain(machine).min()
}

/// The mount, the path below it and the file with the limit, if this line of `/proc/self/cgroup`
/// can limit memory.
fn memory_cgroup(line: &str) -> Option<(&'static str, &str, &'static str)> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let path = path.trim_start_matches('/');
    if controllers.is_empty() {
        return Some(("/sys/fs/cgroup", path, "memory.max"));
    }
    let has_memory = controllers.split(',').any(|name| name == "memory");
    has_memory.then_some(("/sys/fs/cgroup/memory", path, "memory.limit_in_bytes"))
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const MACHINE: (&str, &str) = ("/proc/meminfo", "MemTotal:        8000 kB\nMemFree: 1 kB\n");

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        limit_in(|path| {
            files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| text.to_string())
        })
    }

    #[test]
    fn the_least_limit_on_the_way_to_the_root_counts() {
        let service = ("/proc/self/cgroup", "0::/a.slice/t.service\n");
        let own = ("/sys/fs/cgroup/a.slice/t.service/memory.max", "max\n");
        let parent = ("/sys/fs/cgroup/a.slice/memory.max", "4096\n");
        assert_eq!(limit(&[MACHINE, service, own, parent]), Some(4096));
        assert_eq!(limit(&[MACHINE, service, own]), Some(8000 * 1024));
        assert_eq!(limit(&[]), None);
    }

    #[test]
    fn a_container_finds_its_limit_with_both_versions_of_cgroups() {
        let second = [("/proc/self/cgroup", "0::/\n"), ("/sys/fs/cgroup/memory.max", "1024\n")];
        assert_eq!(limit(&second), Some(1024));
        let first = ("/proc/self/cgroup", "5:cpu:/docker/1\n4:memory:/docker/1\n0::/\n");
        let file = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit(&[MACHINE, first, (file, "2048\n")]), Some(2048));
        assert_eq!(limit(&[MACHINE, first, (file, "9223372036854771712\n")]), Some(8000 * 1024));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_text_raises_the_limit_above_the_machine(cgroups in "([0-9]:(memory)?:[/a-c.:]{0,9}\n|\\PC){0,9}", other in "[0-9]{0,25}|\\PC*") {
            let found = limit_in(|path| Some(match path.to_str() {
                Some("/proc/meminfo") => MACHINE.1.to_owned(),
                Some("/proc/self/cgroup") => cgroups.clone(),
                _ => other.clone(),
            }));
            prop_assert!(found.is_some_and(|bytes| bytes <= 8000 * 1024));
        }
    }
}
