use bytes::Bytes;
use quorate_redis::{Command, Environment, Operation, Value, from_dump, seal_dump, to_dump};

/// A payload that `RESTORE` accepts survives `DUMP` and `RESTORE`, and no string makes a HyperLogLog command panic.
pub fn redis_value(input: &[u8]) {
    if let Ok(value) = from_dump(&seal_dump(input.to_vec())) {
        assert_eq!(to_dump(&value).and_then(|payload| from_dump(&payload)), Ok(value));
    }
    for words in [&["PFCOUNT", "k"][..], &["PFADD", "k", "a"]] {
        let operation = Command::new(words.iter().copied().map(Bytes::from).collect())
            .and_then(Operation::of_command)
            .expect("it is valid");
        let value = Value::new(Bytes::copy_from_slice(input), None, None);
        assert!(operation.apply(Some(value), &Environment::new(0, 0)).is_ok());
    }
}
