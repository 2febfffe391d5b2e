// Conversions of keys and values.
//
// A key can be any bytes, so the console holds it as a byte string: a string with one character from 0 to 255 for each byte.
// Byte strings sort as the cluster sorts keys. Values are `Uint8Array`s.

const UTF8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

export const hex = (byte) => byte.toString(16).padStart(2, '0');

export const toArray = (byteString) => Uint8Array.from(byteString, (char) => char.charCodeAt(0));

export function toByteString(array) {
  const CHUNK = 8192;
  let result = '';
  for (let at = 0; at < array.length; at += CHUNK) result += String.fromCharCode(...array.subarray(at, at + CHUNK));
  return result;
}

export const encodeText = (text) => new TextEncoder().encode(text);

/** Decodes UTF-8. Returns `null` if the bytes are not valid. */
export function decodeText(array) {
  try {
    return UTF8.decode(array);
  } catch {
    return null;
  }
}

/** Decodes a value. Returns `null` if it is not UTF-8, or has control characters other than white space. */
export function readableText(array) {
  const text = decodeText(array);
  return text === null || /[^\P{Cc}\t\n\r]/u.test(text) ? null : text;
}

/** Reads the key in the field `name` or `name_base64` of a JSON object. Returns `null` if it has neither. */
export function keyField(object, name) {
  if (object[name] !== undefined) return toByteString(encodeText(object[name]));
  const encoded = object[`${name}_base64`];
  return encoded === undefined ? null : atob(encoded);
}

const fromHex = (_, digits) => String.fromCharCode(parseInt(digits, 16));

export const percentEncode = (key) => key.replace(/[^\w.~-]/g, (char) => `%${hex(char.charCodeAt(0)).toUpperCase()}`);

export const percentDecode = (text) => toByteString(encodeText(text)).replace(/%([0-9a-f]{2})/gi, fromHex);

const escaped = (byteString) => Array.from(toArray(byteString), (byte) => `\\x${hex(byte)}`).join('');

/** Formats a key as text. Invalid UTF-8 and invisible characters become `\xNN`, so different keys look different. */
export function showKey(key) {
  const special = /\\(?=x[0-9a-fA-F]{2})|[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]/g;
  return key.replace(special, (sequence) => {
    const char = sequence.length > 1 ? decodeText(toArray(sequence)) : null;
    return char === null || /[\p{Cc}\p{Cf}\p{Z}]/u.test(char) ? escaped(sequence) : char;
  });
}

/** The inverse of `showKey`. */
export const parseKey = (text) => toByteString(encodeText(text)).replace(/\\x([0-9a-fA-F]{2})/g, fromHex);
