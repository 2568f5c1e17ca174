//! Runs the shell blocks of `docs/operate/standby-site.md` in order, and checks each outcome.

use crate::runbooks::Shell;

const PAGE: &str = include_str!("../../../docs/operate/standby-site.md");
const EAST_VOTES: &str = "A1 B2 C3 D4* E5* F6*";

#[test]
#[ignore = "long"]
fn runbooks_work_as_written() {
    let mut shell = Shell::start(PAGE);
    let original = shell.run("Add a standby").assert_members(EAST_VOTES);
    shell.put("replicated");
    assert_eq!(shell.run("Switch sites").assert_members("A1* B2* C3* D4 E5 F6"), original);

    // The standby misses a write.
    shell.bash.run("kill -9 $A $B $C; wait $A $B $C || true");
    let lost_version = shell.put("not replicated");
    shell.bash.run("kill -STOP $D $E $F");
    PAGE.lines()
        .filter(|line| line.contains("--site east"))
        .for_each(|line| drop(shell.bash.run(line)));

    let promoted = shell.run("Recover from a disaster").assert_members("A1 B2 C3");
    assert_ne!(promoted, original);
    assert_eq!(shell.request("GET", "")["value"], "replicated");
    assert!(shell.put("after the disaster") > lost_version);

    assert_eq!(shell.run("Bring the old site back").assert_members(EAST_VOTES), promoted);
    let lost = shell.bash.read("lost.tsv");
    assert_eq!(lost, format!("{lost_version}\t0\tSET key \"not replicated\"\n"));
    assert!(shell.remaining.is_empty(), "untested sections: {:?}", shell.remaining);
}
