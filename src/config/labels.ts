/** The syntax of the labels of a node. */

/** Returns true for a label of the form name=value, such as "zone=b". */
export function isLabel(text: string): boolean {
  return /^[a-z][a-z0-9-]{0,31}=[^=,]{1,64}$/.test(text);
}
