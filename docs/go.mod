// This file keeps the manual and its pictures out of the module that users download.
