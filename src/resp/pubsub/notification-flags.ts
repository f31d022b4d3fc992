/**
 * Converts between the letters of `notify-keyspace-events` and the bit mask that the cluster setting
 * `notifyKeyspaceEvents` stores. For example, `Ex` is 2 + 256.
 */

/** The letter of each bit, lowest first. The order is stored, so it must not change. */
const lettersByBit = 'KEg$lshzxetmdn';
/** The classes for which the letter A stands. */
const classesOfA = 'g$lshzxetd';

/** Returns the mask for these letters, or undefined if one of them is unknown. */
export function parseNotificationFlags(text: string): number | undefined {
  let mask = 0;
  for (const letter of text.replaceAll('A', classesOfA)) {
    const bit = lettersByBit.indexOf(letter);
    if (bit < 0) return undefined;
    mask |= 1 << bit;
  }
  return mask;
}

/** Returns the letters of a mask, without abbreviating any to A. */
export function listNotificationFlags(mask: number): readonly string[] {
  const isSet = (letter: string): boolean => (mask & (1 << lettersByBit.indexOf(letter))) !== 0;
  return Array.from(`${classesOfA}nKEm`).filter(isSet);
}

/** Formats a mask for CONFIG GET. Unlike Redis 7.0, this keeps the letter n beside A. */
export function formatNotificationFlags(mask: number): string {
  return listNotificationFlags(mask).join('').replace(classesOfA, 'A');
}
