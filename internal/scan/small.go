package scan

// SmallBytes is the size up to which a list costs about as much as a get, and does not wait for larger ones. It has room for
// about 100 contenders of a lock.
const SmallBytes = 8 << 10

// SmallLists is embedded in a service.Pace. It holds the second pace, which all its readers share for the first [SmallBytes] of a list.
type SmallLists struct{ pace Pace }

// NewSmallLists returns the SmallLists that take their turns from pace.
func NewSmallLists(pace Pace) SmallLists { return SmallLists{pace} }

func (s SmallLists) smallPace() Pace { return s.pace }

// SmallPace returns the pace of small lists that belongs to a service.Pace.
func SmallPace(p interface{ smallPace() Pace }) Pace { return p.smallPace() }
