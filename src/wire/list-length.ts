/**
 * Counts the elements of a protobuf message's lists without decoding them. An empty
 * element takes two bytes, so decoding a request of legal size could create two million objects.
 */
import { lookupMessageType } from '../../proto/definitions.js';
import { protobuf } from '../../proto/embedded.js';

const elementBytesMin = 2;

/** Returns the total length of a message's lists if it exceeds `lengthMax`, and otherwise undefined. */
export type LengthCheck = (message: Uint8Array, lengthMax: number) => number | undefined;

function createLengthCheck(typeName: string): LengthCheck {
  const isList: boolean[] = [];
  for (const { id, repeated } of lookupMessageType(`quorate.v1.${typeName}`).fieldsArray)
    isList[id] = repeated;
  return (message, lengthMax) => {
    if (message.length <= lengthMax * elementBytesMin) return undefined;
    const reader = protobuf.Reader.create(message);
    let length = 0;
    try {
      while (reader.pos < reader.len) {
        const tag = reader.uint32();
        if (isList[tag >>> 3] === true) length++;
        reader.skipType(tag & 7);
      }
    } catch {
      // The message is malformed from here on, which its decoder reports.
    }
    return length > lengthMax ? length : undefined;
  };
}

export const findExcessLength = {
  batch: createLengthCheck('BatchRequest'),
  txn: createLengthCheck('TxnRequest'),
  renew: createLengthCheck('RenewRequest'),
  token: createLengthCheck('SessionToken'),
} as const;
