/** Recognizes the queue keys of locks, which lie among the application's keys (see coordination/lock.ts). */
import { asBuffer } from '../../runtime/bytes.js';

/** A contender's id has 24 hex digits in this library, and 32 if a lock RPC was called with a UUID. */
const queueKeyPattern = /lock\/\{[^{}]+\}\/(?:[0-9a-f]{24}|[0-9a-f]{32})$/;

/**
 * Returns whether a listing or watch of `prefix` within `namespace` omits a key. It omits the locks of that namespace
 * and of nested ones, unless the prefix includes their `lock/`.
 */
export function isHiddenLockKey(key: Uint8Array, namespace: string, prefix: string): boolean {
  const text = asBuffer(key).toString();
  const at = text.search(queueKeyPattern);
  if (at < 0 || namespace.length + prefix.length >= at + 'lock/'.length) return false;
  // A key such as `block/{7}/ID` belongs to the application.
  return at === namespace.length || !/[a-z]/i.test(text.charAt(at - 1));
}
