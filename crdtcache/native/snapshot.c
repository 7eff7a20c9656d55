/* The type `Snapshot`: an iterator over the keys that a table had at one moment, in one of its orders.
 *
 * To follow the links of a million records takes 200 ms under the node's lock, because each step misses the caches. So
 * a snapshot copies keys and links in the order of memory, and follows the copied links as its keys are taken.
 * The collector need not look into it: keys refer to nothing that could form a cycle.
 */
#include "parts.h"

#ifdef __linux__
#include <sys/mman.h>
#endif

#define AHEAD 16 /* records; their keys are prefetched */

typedef struct {
    PyObject_HEAD
    PyObject **keys;       /* by number; NULL for one that was taken, or is not in this order */
    Number *links;         /* by number: the next record; in the same block as `keys` */
    Number starts[GROUPS]; /* the next record of each list, in the order in which the lists are taken */
    Number count, left;
} Snapshot;

/* The faults of 3,000 fresh pages take as long as the copy itself. So a large block asks for huge pages. */
static void *allocate(size_t size)
{
    char *block = PyMem_Malloc(size);
#ifdef MADV_HUGEPAGE
    size_t huge = (size_t)1 << 21, skipped = (huge - (uintptr_t)block % huge) % huge;
    if (block != NULL && size >= skipped + huge)
        madvise(block + skipped, (size - skipped) / huge * huge, MADV_HUGEPAGE);
#endif
    return block;
}

/* snapshot(by_use, latest_first) */
PyObject *snapshot_take(Table *table, PyObject *arguments, PyObject *keywords)
{
    int by_use = false, backwards = false;
    if (!PyArg_ParseTupleAndKeywords(arguments, keywords, "|$pp", (char *[]){"by_use", "latest_first", NULL}, &by_use,
                                     &backwards))
        return NULL;
    Snapshot *snapshot = (Snapshot *)SnapshotType.tp_alloc(&SnapshotType, 0);
    if (snapshot == NULL)
        return NULL;
    size_t slots = (size_t)table->count + 1;
    if ((snapshot->keys = allocate(slots * (sizeof(PyObject *) + sizeof(Number)))) == NULL) {
        Py_DECREF(snapshot);
        return PyErr_NoMemory();
    }
    snapshot->links = (Number *)(snapshot->keys + slots);
    snapshot->count = table->count;
    for (Number number = 1; number <= table->count; number++) {
        const Record *record = record_at(table, number);
        if (number + AHEAD <= table->count)
            PREFETCH(record_at(table, number + AHEAD)->key);
        bool is_listed = !by_use || record->group != HIDDEN;
        Links links = record->links[by_use ? BY_USE : BY_ARRIVAL];
        snapshot->keys[number] = is_listed ? Py_NewRef(record->key) : NULL;
        snapshot->links[number] = backwards ? links.earlier : links.later;
        snapshot->left += is_listed;
    }
    for (int i = 0; i <= (by_use ? PINS - YOUNG : 0); i++) {
        List list = by_use ? table->groups[backwards ? YOUNG + i : PINS - i] : table->arrivals;
        snapshot->starts[i] = backwards ? list.last : list.first;
    }
    return (PyObject *)snapshot;
}

static void release(Snapshot *snapshot)
{
    for (Number number = 1; snapshot->left > 0 && number <= snapshot->count; number++)
        Py_XDECREF(snapshot->keys[number]);
    PyMem_Free(snapshot->keys);
    snapshot->keys = NULL;
    snapshot->left = 0;
}

static PyObject *snapshot_next(Snapshot *snapshot)
{
    for (Number *next = snapshot->starts; snapshot->left > 0 && next < snapshot->starts + GROUPS; next++) {
        if (*next == NO_RECORD)
            continue;
        PyObject *key = snapshot->keys[*next];
        snapshot->keys[*next] = NULL;
        *next = snapshot->links[*next];
        if (--snapshot->left == 0)
            release(snapshot);
        return key;
    }
    return NULL;
}

static void snapshot_free(Snapshot *snapshot)
{
    release(snapshot);
    Py_TYPE(snapshot)->tp_free(snapshot);
}

PyTypeObject SnapshotType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.Snapshot",
    .tp_doc = "The result of `Table.snapshot`.",
    .tp_basicsize = sizeof(Snapshot),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_DISALLOW_INSTANTIATION,
    .tp_dealloc = (destructor)snapshot_free,
    .tp_iter = PyObject_SelfIter,
    .tp_iternext = (iternextfunc)snapshot_next,
};
