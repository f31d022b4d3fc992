import { expect } from 'chai';
import { unwrapOperation, operationKinds, unwrapResult } from '../../src/wire/operations.js';

describe('operations and their results', () => {
  it('recognises every kind of operation and result', () => {
    for (const kind of operationKinds) {
      expect(unwrapOperation({ [kind]: {} })).to.deep.equal({ kind, request: {} });
      expect(unwrapResult({ [kind]: {} })).to.deep.equal({ kind, reply: {} });
    }
  });
});
