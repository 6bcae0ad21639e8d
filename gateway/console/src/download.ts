/** Saves payloads and records as files. */

import { toBytes } from "./decode.js";
import { h } from "./dom.js";
import type { Bytes, Rec } from "./types.js";

/** The number of headers at which listings stop. */
const PREVIEW_HEADERS = 64;
/** The file is built in memory. */
const FILE_CHARS_MAX = 256 * 1024 * 1024;

type Stored = Omit<Rec, "publisher">;

export function saveFile(name: string, parts: BlobPart[]): void {
  const url = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

/** Saves records in the format of `felixctl read --json`. `loadWhole` fetches those that a listing shortened. */
export async function saveRecords<T extends Stored>(name: string, stream: string, records: readonly T[], loadWhole: (record: T) => Promise<T>): Promise<void> {
  const lines: string[] = [];
  let size = 0;
  for (const record of records) {
    const { key, value, headers, ...rest } = isShortened(record) ? await loadWhole(record) : record;
    const line = JSON.stringify({
      schema: "felixctl.record/1",
      stream,
      ...rest,
      ...encoded("key", key),
      ...encoded("value", value),
      headers: headers.map((header) => ({ name: header.name, ...encoded("value", header.value) })),
    });
    size += line.length;
    if (size > FILE_CHARS_MAX) throw new Error("The file would be larger than 256 MiB. Use the felixctl command below.");
    lines.push(`${line}\n`);
  }
  saveFile(`${name}.ndjson`, lines);
}

function isShortened({ key, value, headers }: Stored): boolean {
  return headers.length >= PREVIEW_HEADERS || [key, value, ...headers.map((header) => header.value)].some((part) => part?.cut);
}

function encoded(field: string, bytes: Bytes | null): Record<string, string | null> {
  const pair = (text: string | null, encoding: string | null) => ({ [field]: text, [`${field}_encoding`]: encoding });
  if (bytes === null) return pair(null, null);
  try {
    return pair(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(toBytes(bytes.base64)), "utf-8");
  } catch {
    return pair(bytes.base64, "base64");
  }
}
