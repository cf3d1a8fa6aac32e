package child

// MaxVariableBytes is the size limit for the value of an environment variable. Linux allows 128
// KiB, including the name.
const MaxVariableBytes = 100 << 10
