package tenure

// RoleFounding is the former name of [RoleBootstrapping], and has its value so that
// comparisons with [Status.Role] keep working.
//
// Deprecated: Use [RoleBootstrapping].
const RoleFounding = RoleBootstrapping
