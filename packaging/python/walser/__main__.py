"""`python -m walser` runs the binary, also where its folder is not on the PATH."""

import os
import sys

from walser import binary

os.execv(binary(), ["walser", *sys.argv[1:]])
