/**
 * Tells whether a page of a collection's records has reached the end of its range. The engine may end a
 * large page early. It measures whole records, of which the caller has only ids and contents, so
 * their size is estimated from above.
 */

/**
 * A record is at most this much longer than its content and twice its id, which allows for escaped
 * bytes. It covers the key's header, the collection id and the value's header.
 */
const recordOverheadBytesMax = 64;

/** Returns true if the range is known to have no records beyond this page. */
export function isLastElementPage(
  source: { readonly fullPageBytesMin: number },
  page: readonly { readonly id: Buffer; readonly content: Buffer }[],
  lengthMax: number,
): boolean {
  if (page.length >= lengthMax) return false;
  let bytesMax = 0;
  for (const { id, content } of page)
    bytesMax += 2 * id.length + content.length + recordOverheadBytesMax;
  return bytesMax <= source.fullPageBytesMin;
}
