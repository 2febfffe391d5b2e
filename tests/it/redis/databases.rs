//! The option `--db`.

use quorate_tests::run_in;

use super::cluster_of;

#[test]
fn commands_and_restores_keep_to_one_database() {
    let cluster = cluster_of(1).start();
    let run =
        |line: &str| run_in(cluster.folder(), &line.split(' ').collect::<Vec<_>>(), &[]).stdout;
    let mut redis = cluster.node("n1").redis();
    for db in [0, 1, 11] {
        run(&format!("put --db {db} user:1 {db}"));
    }
    assert_eq!(run("add --db 11 user:1 5").trim(), "16");
    assert_eq!(run("list --db 1 --values"), "user:1\t1\n");
    assert_eq!(
        ["export --quick", "export --quick --db 0", "export --quick --db 1"]
            .map(|it| run(it).lines().count()),
        [3, 1, 1]
    );
    run("backup --all --quick file");
    redis.expect("DEL user:1; SELECT 11; SET user:1 new; SELECT 1; FLUSHDB", "+OK");
    run("import --overwrite --db 0 file");
    redis.expect("GET user:1", "nil");
    run("import --overwrite --db 1 --prefix user: file");
    assert_eq!(
        [0, 1, 11].map(|db| run(&format!("get --db {db} user:1")).trim().to_owned()),
        ["0", "1", "new"]
    );
}
