//! The steps that lead from the groups of one layout to those of the next, with few nodes changing their group.

use std::{cmp::Reverse, collections::BTreeMap, mem};

use super::{
    Assignment, Member,
    rules::{Rules, count_in_zone},
};
use crate::{Layout, LayoutNode};

/// The groups of a layout while they are being planned.
#[derive(Clone)]
pub(super) struct Plan<'a> {
    rules: &'a Rules,
    /// The earlier layout, if its groups are to be continued.
    before: Option<&'a Layout>,
    /// The groups that an operator has chosen. These nodes are never moved.
    chosen: &'a Assignment,
    groups: BTreeMap<String, Vec<Member<'a>>>,
    unassigned: Vec<Member<'a>>,
}

impl<'a> Plan<'a> {
    pub(super) const fn new(
        rules: &'a Rules,
        before: Option<&'a Layout>,
        chosen: &'a Assignment,
    ) -> Self {
        Self { rules, before, chosen, groups: BTreeMap::new(), unassigned: Vec::new() }
    }

    /// Forms all groups from scratch; `None` if the zones allow none.
    pub(super) fn form(mut self, nodes: &[Member<'a>]) -> Option<Assignment> {
        self.insert_all(self.rules.divide(nodes)?);
        Some(self.assignment())
    }

    /// Adjusts the earlier and the chosen groups to `nodes`; `None` if that leaves a node without a suitable group.
    pub(super) fn adjust(mut self, nodes: &[Member<'a>]) -> Option<Assignment> {
        for &node in nodes {
            match self.chosen.get(&node.id).cloned().or_else(|| self.earlier_group(node)) {
                Some(name) => self.groups.entry(name).or_default().push(node),
                None => self.unassigned.push(node),
            }
        }
        self.replace_leaving(nodes);
        self.complete_or_dissolve();
        self.form_from_unassigned();
        self.join_groups()?;
        self.split_large()?;
        Some(self.assignment())
    }

    /// Gives the places of the nodes that leave to new ones: first to those of the same zone, then to those that add a zone.
    fn replace_leaving(&mut self, nodes: &[Member<'a>]) {
        let is_leaving = |old: &&LayoutNode| nodes.iter().all(|it| it.id != old.place.id);
        let leaving = self.before.into_iter().flat_map(Layout::nodes).filter(is_leaving);
        let mut vacancies: Vec<_> =
            leaving.filter_map(|it| Some((it.group.as_ref()?, &it.place.zone))).collect();
        vacancies.sort_by_key(|(name, _)| {
            self.groups.get(*name).is_none_or(|it| self.rules.is_complete(it))
        });
        for needs_same_zone in [true, false] {
            vacancies.retain(|&(name, zone)| {
                let members = self.groups.entry(name.clone()).or_default();
                let successor = self.unassigned.iter().position(|new| {
                    new.zone == *zone || (!needs_same_zone && count_in_zone(members, new) == 0)
                });
                members.extend(successor.map(|index| self.unassigned.remove(index)));
                successor.is_none()
            });
        }
        self.groups.retain(|_, members| !members.is_empty());
    }

    /// Completes the groups that lack members or zones, and dissolves those for which there are no nodes.
    fn complete_or_dissolve(&mut self) {
        let mut names: Vec<String> = self.groups.keys().cloned().collect();
        names.retain(|name| !self.rules.is_complete(&self.groups[name]));
        // The members of a group that is dissolved can complete a later one.
        names.sort_by_key(|name| (self.is_chosen(name), self.groups[name].len()));
        for name in names {
            match self.clone().completed(&name) {
                Some(plan) => *self = plan,
                None if self.is_chosen(&name) => {}
                None => self.unassigned.extend(self.groups.remove(&name).into_iter().flatten()),
            }
        }
    }

    /// Adds unassigned nodes, and spare members of other groups, to a group until it is complete.
    fn completed(mut self, name: &str) -> Option<Self> {
        let mut members = self.groups.remove(name)?;
        let is_chosen = self.is_chosen(name);
        while members.len() < self.rules.n || !(is_chosen || self.rules.is_complete(&members)) {
            let candidates = self.unassigned.iter().copied().chain(self.spare_members());
            let node = candidates.min_by_key(|it| count_in_zone(&members, it))?;
            for nodes in self.groups.values_mut().chain([&mut self.unassigned]) {
                nodes.retain(|it| it.id != node.id);
            }
            members.push(node);
        }
        self.groups.insert(name.to_owned(), members);
        Some(self)
    }

    /// The nodes whose groups are complete without them.
    fn spare_members(&self) -> impl Iterator<Item = Member<'a>> {
        self.groups.values().flat_map(|members| {
            members.iter().copied().filter(|node| {
                let others: Vec<_> =
                    members.iter().copied().filter(|it| it.id != node.id).collect();
                !self.chosen.contains_key(&node.id) && self.rules.is_complete(&others)
            })
        })
    }

    /// Forms groups of N unassigned nodes, as long as those are from enough zones.
    fn form_from_unassigned(&mut self) {
        loop {
            let mut members = Vec::new();
            let mut rest = self.unassigned.clone();
            while members.len() < self.rules.n {
                let rank = |it| (count_in_zone(&members, it), Reverse(count_in_zone(&rest, it)));
                let Some(best) = (0..rest.len()).min_by_key(|index| rank(rest[*index])) else {
                    return;
                };
                members.push(rest.remove(best));
            }
            if !self.rules.is_complete(&members) {
                return;
            }
            self.unassigned = rest;
            self.insert_all(vec![members]);
        }
    }

    /// Adds each unassigned node to a group that lacks its zone. Larger groups come first, so that most keep exactly N members.
    fn join_groups(&mut self) -> Option<()> {
        for node in mem::take(&mut self.unassigned) {
            let group = self.groups.values_mut().min_by_key(|members| {
                let cannot_grow = self.rules.divide(&[&members[..], &[node]].concat()).is_none();
                (cannot_grow, count_in_zone(members, node), Reverse(members.len()))
            });
            group?.push(node);
        }
        Some(())
    }

    fn split_large(&mut self) -> Option<()> {
        for (name, members) in self.groups.clone() {
            if members.len() > self.rules.max_members() && !self.is_chosen(&name) {
                self.groups.remove(&name);
                self.insert_all(self.rules.divide(&members)?);
            }
        }
        Some(())
    }

    /// Names new groups. Partitions follow the name, so a group takes a free one that most of its members have had.
    fn insert_all(&mut self, groups: Vec<Vec<Member<'a>>>) {
        let mut unnamed = Vec::new();
        for members in groups {
            let earlier = || members.iter().filter_map(|node| self.earlier_group(node));
            let free = earlier().filter(|name| !self.groups.contains_key(name));
            match free.max_by_key(|name| earlier().filter(|it| it == name).count()) {
                Some(name) => drop(self.groups.insert(name, members)),
                None => unnamed.push(members),
            }
        }
        for members in unnamed {
            let mut names = (1..=self.groups.len() + 1).map(|number| format!("g{number}"));
            let name = names.find(|name| !self.groups.contains_key(name));
            self.groups.insert(name.expect("there are more names than groups"), members);
        }
    }

    fn earlier_group(&self, node: Member<'_>) -> Option<String> {
        self.before?.group_of(node.id)
    }

    fn is_chosen(&self, name: &str) -> bool {
        self.chosen.values().any(|it| it == name)
    }

    fn assignment(&self) -> Assignment {
        let groups = self.groups.iter();
        groups.flat_map(|(name, members)| members.iter().map(|it| (it.id, name.clone()))).collect()
    }
}
