//! The clients and operators of a run, and its fault injector, behind one interface.

mod absences;
pub(crate) mod archiving;
pub(crate) mod audit;
pub(crate) mod backups;
pub(crate) mod carts;
pub(crate) mod collections;
pub(crate) mod connections;
mod layout;
mod linearization;
mod lists;
mod operator;
pub(crate) mod plain;
mod polls;
mod pubsub;
pub(crate) mod redis_connection;
pub(crate) mod retriers;
pub(crate) mod swaps;
pub(crate) mod transactions;
pub(crate) mod updates;
pub(crate) mod watchers;
pub(crate) mod workers;
pub(crate) mod workload;

use self::{
    absences::Absences,
    archiving::{Archiving, Ledger},
    audit::Audit,
    backups::Backups,
    carts::Carts,
    collections::Collections,
    connections::Connections,
    layout::LayoutOperator,
    operator::Operator,
    plain::PlainClients,
    pubsub::PubSubClients,
    retriers::Retriers,
    transactions::Transactions,
    watchers::Watchers,
    workers::Workers,
    workload::Workload,
};
use crate::{CommandResult, Scenario, Settings, World, faults::Nemesis};

/// Something that acts on a world at times of its choosing.
pub(crate) trait Actor {
    /// When it acts next; `None` while it waits for results, or has nothing left to do.
    fn next_us(&self) -> Option<u64>;

    /// Does what is due.
    fn act(&mut self, world: &mut World);

    /// Processes the result of a command. Returns whether this actor sent it.
    fn take_result(&mut self, _result: &CommandResult, _world: &mut World) -> bool {
        false
    }

    /// Starts nothing new from now on.
    fn stop(&mut self);
}

/// All actors of a run. Those that its settings do not ask for never act.
pub(crate) struct Actors {
    pub(crate) nemesis: Nemesis,
    pub(crate) workload: Workload,
    pub(crate) operator: Operator,
    pub(crate) watchers: Watchers,
    pub(crate) carts: Carts,
    pub(crate) plain: PlainClients,
    pub(crate) audit: Audit,
    pub(crate) backups: Backups,
    pub(crate) pubsub: PubSubClients,
    pub(crate) transactions: Transactions,
    pub(crate) archiving: Archiving,
    pub(crate) ledger: Ledger,
    pub(crate) connections: Connections,
    pub(crate) workers: Workers,
    pub(crate) collections: Collections,
    pub(crate) retriers: Retriers,
    layout: Option<LayoutOperator>,
    absences: Option<Absences>,
}

impl Actors {
    /// Creates the actors, and starts the faults that last for the whole run.
    pub(crate) fn new(scenario: &Scenario, settings: Settings, world: &mut World) -> Self {
        let seed = scenario.seed;
        Self {
            nemesis: Nemesis::new(scenario, settings, world),
            workload: Workload::new(scenario, settings),
            operator: Operator::new(scenario, settings),
            watchers: if settings.has_watchers {
                Watchers::new(seed, world)
            } else {
                Watchers::default()
            },
            carts: if settings.has_siblings { Carts::new(seed, world) } else { Carts::default() },
            plain: PlainClients::new(scenario, settings),
            audit: Audit::new(scenario, settings),
            backups: Backups::new(scenario, settings),
            pubsub: PubSubClients::new(seed, settings, world),
            transactions: Transactions::new(scenario, settings),
            archiving: Archiving::new(scenario, settings, world),
            ledger: Ledger::new(scenario, settings, world),
            connections: Connections::new(scenario, settings, world),
            workers: Workers::new(scenario, settings, world),
            collections: Collections::new(scenario, settings, world),
            retriers: Retriers::new(scenario, settings, world),
            layout: settings.layout_changes.map(|mix| LayoutOperator::new(scenario, mix, settings)),
            absences: settings.suspends.then(|| Absences::new(scenario)),
        }
    }

    /// The actors, in the order in which they act if several are due.
    pub(crate) fn all(&mut self) -> impl Iterator<Item = &mut dyn Actor> {
        let Self {
            nemesis,
            workload,
            operator,
            watchers,
            carts,
            plain,
            audit,
            backups,
            pubsub,
            transactions,
            archiving,
            ledger,
            connections,
            workers,
            collections,
            retriers,
            layout,
            absences,
        } = self;
        let always: [&mut dyn Actor; 16] = [
            nemesis,
            workload,
            operator,
            watchers,
            carts,
            plain,
            audit,
            backups,
            pubsub,
            transactions,
            archiving,
            ledger,
            connections,
            workers,
            collections,
            retriers,
        ];
        always
            .into_iter()
            .chain(layout.as_mut().map(|it| it as &mut dyn Actor))
            .chain(absences.as_mut().map(|it| it as &mut dyn Actor))
    }

    /// Whether the clients have made all of their requests.
    pub(crate) fn are_over(&self) -> bool {
        self.workload.is_over()
            && self.transactions.is_over()
            && self.ledger.is_over()
            && self.connections.is_over()
            && self.workers.is_over()
            && self.collections.is_over()
            && self.retriers.is_over()
    }

    /// Whether no request for a key is open.
    pub(crate) fn are_answered(&self) -> bool {
        self.workload.are_answered()
            && self.plain.are_answered()
            && self.carts.are_answered()
            && self.transactions.are_answered()
            && self.ledger.are_answered()
            && self.connections.are_answered()
            && self.workers.are_answered()
            && self.collections.are_answered()
            && self.retriers.are_answered()
    }
}
