//! Compares the throughput of the stores, which run in turn in each round.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use crate::engines::{Engine, Fjall, Pair, Quorate, Redb, Sled};
use crate::figures::{Clock, cpu_seconds, median};
use crate::workload::{KEY_BYTES, Random, VALUE_BYTES, Values, Zipf, key};
use crate::{Common, LimitChecks};

/// The minimum ratios of Quorate's throughput to that of the fastest other store.
const MIN_GET_RATIO: f64 = 1.5;
const MIN_PUT_RATIO: f64 = 4.0;
const MIN_MIXED_RATIO: f64 = 1.0;
const MIN_AWAITED_RATIO: f64 = 0.5;
const MIN_SYNCED_RATIO: f64 = 1.0;

const BATCH: usize = 1_000;
const ZIPF_SKEW: f64 = 0.99;
const THREADS: u64 = 2;
/// The operation count is divided by this for awaited puts, which are slow in some stores.
const AWAITED_SHARE: u64 = 10;
/// The operation count is divided by this for synced puts, which are slow in all stores.
const SYNCED_SHARE: u64 = 100;

#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(flatten)]
    common: Common,
    /// Keys in each store
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Operations of each kind after filling [default: the number of keys]
    #[arg(long)]
    operations: Option<u64>,
    /// Time limit in seconds for each kind of operation
    #[arg(long, default_value_t = 10.0)]
    limit_s: f64,
    /// Rounds, each with all stores
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Only the stores whose names start with one of these
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Fill,
    Overwrite,
    Awaited,
    Synced,
    Batched,
    Get,
    Mixed,
}

const WORKS: [(Work, &str, Option<f64>); 7] = [
    (Work::Fill, "fill", Some(MIN_PUT_RATIO)),
    (Work::Overwrite, "overwrite", Some(MIN_PUT_RATIO)),
    (Work::Awaited, "awaited", Some(MIN_AWAITED_RATIO)),
    (Work::Synced, "synced", Some(MIN_SYNCED_RATIO)),
    (Work::Batched, "x1000", None),
    (Work::Get, "get", Some(MIN_GET_RATIO)),
    (Work::Mixed, "mixed", Some(MIN_MIXED_RATIO)),
];

#[derive(Clone, Copy, Debug)]
struct Figure {
    per_second: f64,
    cpu_us: f64,
}

type Figures = BTreeMap<Work, Figure>;

/// Measures the wall time and the CPU time of a kind of operation.
struct Stopwatch {
    clock: Clock,
    cpu_s: f64,
    limit_s: f64,
}

impl Stopwatch {
    fn start(options: &Options) -> Result<Self> {
        Ok(Self { cpu_s: cpu_seconds()?, clock: Clock::start(), limit_s: options.limit_s })
    }

    /// Whether the time limit allows operation `number`.
    fn goes_on(&self, number: u64) -> bool {
        !number.is_multiple_of(256) || self.clock.seconds() < self.limit_s
    }

    fn stop(self, operations: u64) -> Result<Figure> {
        let seconds = self.clock.seconds();
        let operations = operations as f64;
        let cpu_us = (cpu_seconds()? - self.cpu_s) * 1e6 / operations;
        Ok(Figure { per_second: operations / seconds, cpu_us })
    }
}

struct Contender {
    name: &'static str,
    setting: &'static str,
    round: fn(&Options) -> Result<Figures>,
}

pub fn run(options: &Options) -> Result<()> {
    let contenders = contenders(&options.only);
    ensure!(contenders[0].name == Quorate::NAME, "Quorate must be the first store");
    let mut rounds: Vec<Vec<Figures>> = Vec::new();
    for number in 0..options.rounds {
        // Rotate the order each round, so that no store always runs while the disk is still busy
        // from another.
        let mut round = vec![Figures::new(); contenders.len()];
        for at in (0..contenders.len()).map(|at| (at + number) % contenders.len()) {
            let clock = Clock::start();
            round[at] = (contenders[at].round)(options)?;
            eprintln!(
                "round {}: {} took {:.0} s",
                number + 1,
                contenders[at].name,
                clock.seconds()
            );
        }
        rounds.push(round);
    }
    print_table(options, &contenders, &rounds);
    let mut limits = LimitChecks::new();
    if contenders.len() > 1 {
        for (work, name, limit) in WORKS {
            if let Some(limit) = limit {
                limits.at_least(&format!("{name} / best"), ratio(&rounds, work), limit);
            }
        }
    }
    limits.finish(options.common.check)
}

fn contenders(only: &[String]) -> Vec<Contender> {
    fn contender<E: Engine>() -> Contender {
        Contender { name: E::NAME, setting: E::SETTING, round: round::<E> }
    }
    let all = vec![
        contender::<Quorate>(),
        contender::<Redb>(),
        contender::<Sled>(),
        contender::<Fjall>(),
        #[cfg(feature = "rocksdb")]
        contender::<crate::engines::RocksDb>(),
    ];
    let wanted = |name: &str| {
        let name = name.to_lowercase();
        name == "quorate" || only.is_empty() || only.iter().any(|start| name.starts_with(start))
    };
    all.into_iter().filter(|contender| wanted(contender.name)).collect()
}

fn round<E: Engine>(options: &Options) -> Result<Figures> {
    let folder = options.common.folder()?;
    let store = E::open(folder.path())?;
    let values = Values::new(VALUE_BYTES);
    let keys = options.keys;
    let operations = options.operations.unwrap_or(options.keys);
    let mut random = Random::new(keys);
    let mut figures = Figures::new();

    let watch = Stopwatch::start(options)?;
    let filled = put_each(&watch, &values, 0..keys, |key, value| store.put(key, value))?;
    store.settle()?;
    figures.insert(Work::Fill, watch.stop(filled)?);
    let mut rest = filled..keys;
    while !rest.is_empty() {
        store.put_batch(&batch(&values, rest.by_ref(), 0))?;
    }
    store.settle()?;

    let watch = Stopwatch::start(options)?;
    let numbers = (0..operations).map(|_| random.below(keys));
    let done = put_each(&watch, &values, numbers, |key, value| store.put(key, value))?;
    store.settle()?;
    figures.insert(Work::Overwrite, watch.stop(done)?);

    let watch = Stopwatch::start(options)?;
    let numbers = (0..operations.div_ceil(AWAITED_SHARE)).map(|_| random.below(keys));
    let done = put_each(&watch, &values, numbers, |key, value| store.put_awaited(key, value))?;
    figures.insert(Work::Awaited, watch.stop(done)?);

    pause();
    // Warm the caches.
    let all = store.count((0..keys).map(|number| (number, key(number))), |number, value| {
        values.is_of(number, value)
    })?;
    ensure!(all == keys, "{} read back {all} of {keys} values", E::NAME);
    let watch = Stopwatch::start(options)?;
    let mut asked = 0;
    let picks = std::iter::from_fn(|| {
        let goes_on = asked < operations && watch.goes_on(asked);
        goes_on.then(|| {
            asked += 1;
            let number = random.below(keys);
            (number, key(number))
        })
    });
    let found = store.count(picks, |number, value| values.is_of(number, value))?;
    figures.insert(Work::Get, watch.stop(asked)?);
    ensure!(found == asked, "{} read back {found} of {asked} values", E::NAME);

    let zipf = Zipf::new(keys, ZIPF_SKEW);
    pause();
    let watch = Stopwatch::start(options)?;
    let done = std::thread::scope(|scope| -> Result<u64> {
        let threads: Vec<_> = (0..THREADS)
            .map(|thread| {
                let store = &store;
                let values = &values;
                let zipf = &zipf;
                let watch = &watch;
                let more = move |done: u64| done < operations / THREADS && watch.goes_on(done);
                scope.spawn(move || mixed(store, values, zipf, thread, more))
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic in a store")).sum()
    })?;
    store.settle()?;
    figures.insert(Work::Mixed, watch.stop(done)?);

    let watch = Stopwatch::start(options)?;
    let mut done = 0;
    while done < operations && watch.clock.seconds() < options.limit_s {
        store.put_batch(&batch(&values, std::iter::repeat_with(|| random.below(keys)), done))?;
        done += BATCH as u64;
    }
    store.settle()?;
    figures.insert(Work::Batched, watch.stop(done)?);
    drop((store, folder));

    figures.insert(Work::Synced, synced::<E>(options, &values, operations.div_ceil(SYNCED_SHARE))?);
    Ok(figures)
}

/// Fills a new store with a sync for each put.
fn synced<E: Engine>(options: &Options, values: &Values, operations: u64) -> Result<Figure> {
    let folder = options.common.folder()?;
    let store = E::open_synced(folder.path())?;
    pause();
    let watch = Stopwatch::start(options)?;
    let done = put_each(&watch, values, 0..operations, |key, value| store.put_synced(key, value))?;
    watch.stop(done)
}

/// Writes a new value to each key until the time limit is reached. Returns the number of puts.
fn put_each(
    watch: &Stopwatch,
    values: &Values,
    numbers: impl Iterator<Item = u64>,
    put: impl Fn(&[u8; KEY_BYTES], &[u8]) -> Result<()>,
) -> Result<u64> {
    let mut value = Vec::new();
    let mut done = 0;
    for number in numbers {
        if !watch.goes_on(done) {
            break;
        }
        values.fill(number, done, &mut value);
        put(&key(number), &value)?;
        done += 1;
    }
    Ok(done)
}

fn batch(values: &Values, numbers: impl Iterator<Item = u64>, generation: u64) -> Vec<Pair> {
    let pair = |number| {
        let mut value = Vec::new();
        values.fill(number, generation, &mut value);
        (key(number), value)
    };
    numbers.take(BATCH).map(pair).collect()
}

/// Runs gets and puts with a Zipf distribution. Returns their number.
fn mixed<E: Engine>(
    store: &E,
    values: &Values,
    zipf: &Zipf,
    seed: u64,
    more: impl Fn(u64) -> bool,
) -> Result<u64> {
    let mut random = Random::new(seed);
    let mut value = Vec::new();
    let mut done = 0;
    while more(done) {
        let number = zipf.pick(&mut random);
        if random.below(2) == 0 {
            values.fill(number, done, &mut value);
            store.put(&key(number), &value)?;
        } else {
            let right = store.get(&key(number), |value| values.is_of(number, value))?;
            ensure!(right == Some(true), "{} lost key {number}", E::NAME);
        }
        done += 1;
    }
    Ok(done)
}

/// Gives the store time for its background work.
fn pause() {
    std::thread::sleep(std::time::Duration::from_secs(1));
}

/// The median across rounds of the ratio of Quorate's throughput to that of the fastest other
/// store.
fn ratio(rounds: &[Vec<Figures>], work: Work) -> f64 {
    median(rounds.iter().map(|round| {
        let others = round[1..].iter().map(|figures| figures[&work].per_second);
        round[0][&work].per_second / others.fold(f64::NAN, f64::max)
    }))
}

fn print_table(options: &Options, contenders: &[Contender], rounds: &[Vec<Figures>]) {
    println!(
        "Thousands of operations per second, {} keys of 16 bytes, values of {VALUE_BYTES}; medians of {} rounds\n",
        options.keys,
        rounds.len(),
    );
    print_medians(contenders, rounds, 1, |figure| figure.per_second / 1e3);
    if contenders.len() > 1 {
        print!("{:<16}", "Quorate / best");
        WORKS.iter().for_each(|&(work, ..)| print!("{:>10.2}x", ratio(rounds, work)));
        println!();
    }
    println!("\nMicroseconds of CPU time per operation, with all threads of the store\n");
    print_medians(contenders, rounds, 2, |figure| figure.cpu_us);
    println!(
        "\nfill, overwrite: one thread, single puts in random order. awaited: each put waits for the end of the previous one.\n\
         synced: the same in a new store, with a sync for each put.\n\
         get: one thread, random keys that are there, each of which was read once before. mixed: {THREADS} threads,\n\
         half gets, half puts, Zipf {ZIPF_SKEW}. x1000: overwriting by batches or transactions of 1,000. A kind of work ends after\n\
         {} s; a store that is not full then is filled by batches. Nothing else is synced:",
        options.limit_s,
    );
    for contender in contenders {
        println!("- {}: {}", contender.name, contender.setting);
    }
    println!();
}

fn print_medians(
    contenders: &[Contender],
    rounds: &[Vec<Figures>],
    decimals: usize,
    of: fn(Figure) -> f64,
) {
    print!("{:<16}", "");
    WORKS.iter().for_each(|(_, name, _)| print!("{name:>11}"));
    println!();
    for (at, contender) in contenders.iter().enumerate() {
        print!("{:<16}", contender.name);
        for (work, ..) in WORKS {
            let figure = median(rounds.iter().map(|round| of(round[at][&work])));
            print!("{figure:>11.decimals$}");
        }
        println!();
    }
}
