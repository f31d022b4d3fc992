/** Reads the change number and the expiry from a stored record of any kind that migrates. */
import { KeyKind } from '../../../../storage/index.js';
import type { RecordKind } from '../../migration/change-index.js';
import type { MigrationRecord } from '../../migration/migration-step.js';
import type { DueRecord } from './command-codec.js';
import { decodeElement, decodeGarbageMarker, deriveScoreKey } from '../../values/element-codec.js';
import {
  buildGarbageExpiry,
  listValueExpiries,
  buildSessionExpiry,
} from '../state/expiry-index.js';
import {
  decodeSessionRecord,
  decodeValue,
  isStringWithoutExpiry,
  readRevision,
} from './value-codec.js';

/** Returns the number of the change that wrote a record. Throws if the record cannot be decoded. */
export function readChangeNumber(kind: RecordKind, stored: Uint8Array): number {
  switch (kind) {
    case KeyKind.value:
      return readRevision(stored);
    case KeyKind.session:
      return decodeSessionRecord(stored).change;
    case KeyKind.element:
      return decodeElement(stored).change;
    case KeyKind.garbage:
      return decodeGarbageMarker(stored).change;
  }
}

/** Throws RangeError if `apply` could not decode or index a record from another node. */
export function checkRecord({ kind, key, change, stored }: MigrationRecord): void {
  if (stored === undefined) return;
  const found = readChangeNumber(kind, stored);
  if (found !== change) throw new RangeError(`a record is of change ${found}, not ${change}`);
  if (kind === KeyKind.element) deriveScoreKey(key, stored);
  if (kind === KeyKind.value && !isStringWithoutExpiry(stored))
    readExpiryEntries(kind, key, stored);
}

/**
 * Returns whether the record needs cluster feature level 4, because an older binary would fail on
 * it or delete it as orphaned.
 */
export function needsLevel4(kind: RecordKind, stored: Uint8Array): boolean {
  if (kind === KeyKind.value) return decodeValue(stored).type !== undefined;
  return kind !== KeyKind.session;
}

/** Returns the record's entries for the expiry index. */
export function readExpiryEntries(
  kind: RecordKind,
  key: Uint8Array,
  stored: Uint8Array,
): readonly Omit<DueRecord, 'slot'>[] {
  switch (kind) {
    case KeyKind.value:
      return listValueExpiries(key, decodeValue(stored));
    case KeyKind.session:
      return [buildSessionExpiry(key, decodeSessionRecord(stored).lastNotAfterMs)];
    case KeyKind.element:
      return [];
    case KeyKind.garbage:
      return [buildGarbageExpiry(key, decodeGarbageMarker(stored))];
  }
}
