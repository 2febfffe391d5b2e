// Formats numbers, sizes and times.

export const count = (number) => Math.round(number).toLocaleString('en');

export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? '' : 's'}`;

export const rate = (number) => (number < 10 ? String(Number(number.toFixed(2))) : count(number));

export const percent = (fraction) => `${Math.round(fraction * 100)}%`;

export function size(bytes) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  const amount = bytes / 1024 ** power;
  return `${power === 0 || amount >= 100 ? Math.round(amount) : amount.toFixed(1)} ${units[power]}`;
}

export function duration(ms) {
  if (ms < 60e3) return `${Math.floor(Math.max(ms, 0) / 1e3)} s`;
  if (ms < 7.2e6) return `${Math.floor(ms / 60e3)} min`;
  if (ms < 172.8e6) return `${Math.floor(ms / 3.6e6)} h`;
  return `${count(Math.floor(ms / 86.4e6))} days`;
}

export function latency(us) {
  if (us < 1e3) return `${Math.round(us)} µs`;
  if (us < 1e4) return `${Number((us / 1e3).toFixed(1))} ms`;
  return us < 1e6 ? `${Math.round(us / 1e3)} ms` : `${Number((us / 1e6).toFixed(1))} s`;
}

export const time = (unixMs) => new Date(unixMs).toLocaleTimeString('en-GB');

export const dateTime = (unixMs) => `${new Date(unixMs).toLocaleDateString('sv')} ${time(unixMs)}`;

/** When a version was written, and by which node. Its first 12 hex digits are Unix milliseconds. */
export const written = (version) =>
  `${dateTime(parseInt(version.slice(0, 12), 16))} by ${version.slice(17, version.lastIndexOf('.'))}`;

export const expiry = (unixMs) => (unixMs ? `in ${duration(unixMs - Date.now())}` : 'never');
