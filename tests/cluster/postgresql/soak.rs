//! Random faults against a production-like database. `PKGCTL_SOAK_FAULTS` and `PKGCTL_SOAK_SEED` adjust the run.
//!
//! Besides a continuous writer, it has an archive, long and prepared transactions, a logical subscriber and a restore midway. An
//! administrator interferes with manual starts and promotions, with emptied and old directories, and with file-level backups, and has
//! base backups adopted.

mod administrator;
mod adoption;
mod archive;
mod faults;
mod site;
mod subscriber;
mod transactions;

use administrator::{Administrator, WORK};
use faults::{DESTRUCTIVE, Random, TRANSIENT, inject};
use pkgctl::lab::{Database, Moment};
use site::{Site, poll, until};
use subscriber::Subscriber;
use test_support::pause;
use transactions::Transactions;

const COPIES: [&str; 2] = ["n1", "n2"];
const ROUNDS_PER_ADOPTION: u64 = 8;

struct Soak<'a> {
    site: &'a Site,
    random: Random,
    transactions: Transactions<'a>,
    subscriber: Subscriber<'a>,
    administrator: Administrator<'a>,
}

impl Soak<'_> {
    /// Injects two faults. The second hits the recovery from the first.
    fn round(&mut self) {
        let (random, kinds) = (&mut self.random, [&TRANSIENT[..], &DESTRUCTIVE].concat());
        let mut faults = vec![(random.pick(&TRANSIENT), random.pick(&COPIES))];
        let work = random.pick(&[false, false, true]).then(|| (random.pick(&WORK), random.pick(&COPIES)));
        if work.is_none() {
            faults.insert(0, (random.pick(&kinds), random.pick(&COPIES)));
        }
        let [prepared, long] = [(); 2].map(|()| random.pick(&[false, true]));
        eprintln!("  {work:?}, {faults:?}, prepared transaction: {prepared}, long transaction: {long}");
        if prepared {
            self.transactions.prepare();
        }
        if long {
            self.transactions.begin_long();
        }
        if let Some((work, node)) = work {
            self.subscriber.allow_loss();
            self.administrator.work(work, node, random.pick(&["fast", "immediate"]));
            pause(random.pause());
        }
        for (fault, node) in faults {
            inject(self.site, fault, node, || pause(random.pause()));
            poll(random.pause(), || {
                self.subscriber.observe(&self.site.copies());
                false
            });
        }
        self.settle();
    }

    /// A fault hits the adoption. No long transaction is open, because the copy could not check its files until that ends.
    fn adopt_backup(&mut self) {
        let random = &mut self.random;
        let node = random.pick(&COPIES);
        let fault = random.pick(&TRANSIENT);
        let victim = random.pick(&COPIES);
        eprintln!("  adoption on {node}, {fault:?} on {victim}");
        self.subscriber.allow_loss();
        adoption::restore_and_adopt(self.site, node);
        pause(random.pause());
        inject(self.site, fault, victim, || pause(random.pause()));
        self.settle();
    }

    /// Waits until everything has recovered, and checks that nothing is lost.
    fn settle(&mut self) {
        let (site, since) = (self.site, Moment::now());
        until("both copies are in sync and the writer is served", || {
            site.query("SELECT pg_current_wal_lsn()")?;
            let copies = site.copies();
            self.subscriber.observe(&copies);
            self.administrator.respond(&copies);
            let in_sync = |role| copies.iter().any(|copy| copy["role"] == role && copy["status"] == "in_sync");
            let is_whole = in_sync("primary") && in_sync("replica") && site.pair.writer.has_written(since, 3);
            is_whole.ok_or_else(|| format!("{copies:?}"))
        });
        let recovery = Moment::now().since(since);
        self.transactions.commit_long();
        self.transactions.verify(Database::address(), &self.transactions.acknowledged());
        self.subscriber.catch_up();
        self.administrator.verify();
        let used = COPIES.map(|node| site.on_disk(node, "rm -rf main.old-* && df -m --output=used . | tail -n 1"));
        let total = Moment::now().since(since);
        eprintln!("  in sync after {recovery:.1?}, checked after {total:.1?}; MB in use: {}", used.join(", "));
    }

    /// Checks the subscriber and the archive against every acknowledged commit.
    fn finish(&mut self) {
        self.subscriber.until_protected();
        self.site.refuse_writes();
        self.subscriber.catch_up();
        let acknowledged = self.transactions.acknowledged();
        for server in [Database::address(), subscriber::ADDRESS, archive::restore_without_pkgctl(self.site)] {
            self.transactions.verify(server, &acknowledged);
        }
        eprintln!("{} acknowledged rows, all on the primary, the subscriber and the archive", acknowledged.len());
        for alarm in ["overwritten", "was deleted or replaced"] {
            assert_eq!(self.site.count_logged(alarm), 0, "a false alarm: {alarm}");
        }
        let [rewinds, clones] = ["rewound the copy", "cloned "].map(|event| self.site.count_logged(event));
        let Administrator { on_primary, kept, .. } = self.administrator;
        eprintln!("manual commits: {on_primary} on the primary, {kept} in kept directories");
        eprintln!("{rewinds} rewinds, {clones} clones; {}; {}", self.transactions, self.subscriber);
    }
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_no_acknowledged_write_is_lost_in_random_faults() {
    let Some(site) = &Site::new() else { return };
    let (start, rounds) = (Moment::now(), number("PKGCTL_SOAK_FAULTS").unwrap_or(200).div_ceil(2));
    let seed = number("PKGCTL_SOAK_SEED").unwrap_or(start.0);
    archive::take_base_backup(site);
    let (transactions, subscriber) = (Transactions::new(site), Subscriber::start(site));
    let mut soak =
        Soak { site, random: Random(seed), transactions, subscriber, administrator: Administrator::new(site) };
    for round in 0..rounds {
        eprintln!("seed {seed}, after {} faults and {:.0?}", round * 2, Moment::now().since(start));
        if round == rounds / 2 {
            archive::undo_an_accident(site, soak.random.pick(&COPIES));
            soak.subscriber.allow_loss();
            soak.settle();
        }
        soak.round();
        if round % ROUNDS_PER_ADOPTION == 0 {
            soak.adopt_backup();
        }
    }
    soak.finish();
    eprintln!("{} faults in {:.0?}, nothing lost", rounds * 2, Moment::now().since(start));
}
