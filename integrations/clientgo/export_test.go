package clientgo

// VirtualLock returns a lock of the key "leader" whose clock follows testing/synctest.
var VirtualLock = virtualLock
