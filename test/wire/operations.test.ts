import { expect } from 'chai';
import { unwrapOperation, operationKinds, unwrapResult } from '../../src/wire/operations.js';

describe('unwrapping the protobuf oneof of a batch operation or result', () => {
  it('returns the kind and the payload, for every kind of operation', () => {
    for (const kind of operationKinds) {
      expect(unwrapOperation({ [kind]: {} })).to.deep.equal({ kind, request: {} });
      expect(unwrapResult({ [kind]: {} })).to.deep.equal({ kind, reply: {} });
    }
  });
});
