import { expect } from 'chai';
import { unwrapOperation, operationKinds, unwrapResult } from '../../src/wire/operations.js';

describe('operations and their results', () => {
  it('are recognised for every kind', () => {
    for (const kind of operationKinds) {
      expect(unwrapOperation({ [kind]: {} })).to.deep.equal({ kind, request: {} });
      expect(unwrapResult({ [kind]: {} })).to.deep.equal({ kind, reply: {} });
    }
  });
});
