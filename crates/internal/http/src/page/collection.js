// The types of Redis collections, and a decoder for those that are one value. See "Redis collection" in docs/format.md.

const FORMAT_VERSION = 1;

const KINDS = new Map([
  ['application/vnd.quorate.hash', { view: 'hash', name: 'Redis hash', columns: ['Field', 'Value'], read: (input) => [input.string(), input.string()] }],
  ['application/vnd.quorate.set', { view: 'set', name: 'Redis set', columns: ['Member'], read: (input) => [input.string()] }],
  ['application/vnd.quorate.list', { view: 'list', name: 'Redis list', columns: ['Index', 'Element'], read: (input, index) => [index, input.string()] }],
  ['application/vnd.quorate.zset', { view: 'zset', name: 'Redis sorted set', columns: ['Score', 'Member'], read: (input) => [input.f64(), input.string()] }],
  ['application/vnd.quorate.stream', { view: 'stream', name: 'Redis stream', columns: ['ID', 'Fields'], read: streamEntry, hasGroups: true }],
]);

/** Reads an entry. Its fields and values are joined with spaces. */
function streamEntry(input) {
  const [key, value] = [input.string(), input.string()];
  const [id, lengths] = [key, value].map((data) => new DataView(data.buffer, data.byteOffset, data.length));
  const joined = [];
  for (let at = 0; at < value.length; at += 4 + lengths.getUint32(at)) {
    if (at > 0) joined.push(0x20);
    value.subarray(at + 4, at + 4 + lengths.getUint32(at)).forEach((byte) => joined.push(byte));
  }
  return [new TextEncoder().encode(`${id.getBigUint64(1)}-${id.getBigUint64(9)}`), Uint8Array.from(joined)];
}

/** The name of the collection with this content type, or `undefined` for any other type. */
export const collectionName = (type) => KINDS.get(type)?.name;

/** The `view` of `/collections/page` for the elements of a value, or `undefined` if it is not a valid collection. */
export const viewOf = (value) => (!value.data || decodeCollection(value) ? KINDS.get(value.type)?.view : undefined);

/** Reads little-endian fields, and throws a `RangeError` at the end of the data. */
function reader(data) {
  const view = new DataView(data.buffer, data.byteOffset, data.length);
  let offset = 0;
  const advance = (length) => {
    if (length > data.length - offset) throw new RangeError('truncated');
    offset += length;
    return offset - length;
  };
  const u32 = () => view.getUint32(advance(4), true);
  return {
    u8: () => view.getUint8(advance(1)),
    u32,
    f64: () => view.getFloat64(advance(8), true),
    string: () => data.subarray(advance(u32()), offset),
    isAtEnd: () => offset === data.length,
  };
}

/** Returns `{ columns, rows }`, where a cell is a number or bytes. Returns `null` if the value is not a valid collection. */
export function decodeCollection({ type, data }) {
  const kind = KINDS.get(type);
  if (!kind) return null;
  const input = reader(data);
  const rows = [];
  try {
    if (input.u8() !== FORMAT_VERSION) return null;
    const length = input.u32();
    if (kind.hasGroups) input.string(); // its header
    while (rows.length < length) rows.push(kind.read(input, rows.length));
  } catch {
    return null;
  }
  return input.isAtEnd() || kind.hasGroups ? { columns: kind.columns, rows } : null;
}
