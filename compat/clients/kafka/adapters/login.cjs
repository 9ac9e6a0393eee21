'use strict'
// How the Node clients log in; `login.py` describes the variables.

const fs = require('fs')

const { COMPAT_CA, COMPAT_CERT, COMPAT_USER, COMPAT_PASSWORD } = process.env
const own = COMPAT_CERT && fs.readFileSync(COMPAT_CERT)

exports.tls = COMPAT_CA && { ca: [fs.readFileSync(COMPAT_CA)], key: own, cert: own }
exports.sasl = COMPAT_USER && { mechanism: 'SCRAM-SHA-512', username: COMPAT_USER, password: COMPAT_PASSWORD }
