//! A small map by node id.

use quorate_record::NodeId;

/// Up to this many entries, a linear search is faster than a binary search.
const FEW: usize = 8;

/// A map that is sorted by node id. Lookups must be cheap, because each request does several for each of its peers.
#[derive(Clone, Debug)]
pub(crate) struct ByNode<V> {
    names: Vec<NodeId>,
    values: Vec<V>,
}

impl<V> Default for ByNode<V> {
    fn default() -> Self {
        Self { names: Vec::new(), values: Vec::new() }
    }
}

impl<V> ByNode<V> {
    fn place(&self, node: NodeId) -> Option<usize> {
        if self.names.len() <= FEW {
            self.names.iter().position(|name| *name == node)
        } else {
            self.names.binary_search(&node).ok()
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&V> {
        self.place(node).map(|place| &self.values[place])
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut V> {
        self.place(node).map(|place| &mut self.values[place])
    }

    /// The value of a node. A default is inserted if there is none.
    pub(crate) fn value(&mut self, node: NodeId) -> &mut V
    where
        V: Default,
    {
        let place = self.place(node).unwrap_or_else(|| {
            let place = self.names.partition_point(|name| *name < node);
            self.names.insert(place, node);
            self.values.insert(place, V::default());
            place
        });
        &mut self.values[place]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &V)> {
        self.names.iter().copied().zip(&self.values)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.values.iter_mut()
    }
}

impl<V: Default> FromIterator<(NodeId, V)> for ByNode<V> {
    fn from_iter<T: IntoIterator<Item = (NodeId, V)>>(items: T) -> Self {
        let mut map = Self::default();
        items.into_iter().for_each(|(node, value)| *map.value(node) = value);
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::id;

    #[test]
    fn values_are_found_by_name_and_listed_in_order_however_many_there_are() {
        let mut map = ByNode::default();
        for number in [7, 3, 12, 5, 1, 9, 4, 2, 11, 6, 8, 10] {
            let name = id(&format!("n{number:02}"));
            assert!(map.get(name).is_none() && map.get_mut(name).is_none());
            *map.value(name) = number;
            assert_eq!((map.get(name).copied(), *map.value(name)), (Some(number), number));
            assert!(map.iter().map(|(name, _)| name).is_sorted());
        }
        assert!(map.iter().map(|(_, number)| *number).eq(1..=12));
    }
}
