/* The type `Snapshot`: an iterator over the keys that a table had at one moment, in one of its orders.
 *
 * To copy a million keys would hold the node's lock for 15 to 40 ms. So a snapshot follows the links of the records
 * themselves, and copies on write: before the table changes the key or the links of a record, it calls `snapshots_copy`.
 * The collector need not look into it: keys refer to nothing that could form a cycle.
 */
#include "parts.h"

/* What a record was. `key` is NULL after it was taken. */
typedef struct { PyObject *key; Number next; } Copy;

struct Snapshot {
    PyObject_HEAD
    Table *table;          /* borrowed; NULL once no record is needed any more */
    Snapshot *other;       /* the next one of that table */
    Copy *copies;          /* by number; it is not zeroed, which would take as long as to copy the keys */
    bool *is_copied;       /* by number: whether that item of `copies` is set */
    Number starts[GROUPS]; /* the next record of each list, in the order in which the lists are taken */
    Number count, owned;   /* of the records at that moment; of the keys in `copies` */
    Order order;
    bool backwards;
};

static Copy *copy_of(Snapshot *snapshot, Number number)
{
    Copy *copy = &snapshot->copies[number];
    if (!snapshot->is_copied[number]) {
        const Record *record = record_at(snapshot->table, number);
        Links links = record->links[snapshot->order];
        *copy = (Copy){Py_NewRef(record->key), snapshot->backwards ? links.earlier : links.later};
        snapshot->is_copied[number] = true;
        snapshot->owned++;
    }
    return copy;
}

void snapshots_copy(Table *table, Number number)
{
    for (Snapshot *snapshot = table->snapshots; snapshot != NULL; snapshot = snapshot->other)
        if (number != NO_RECORD && number <= snapshot->count)
            copy_of(snapshot, number);
}

void snapshots_detach(Table *table)
{
    for (Number number = 1; table->snapshots != NULL && number <= table->count; number++)
        snapshots_copy(table, number);
    for (; table->snapshots != NULL; table->snapshots = table->snapshots->other)
        table->snapshots->table = NULL;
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
    snapshot->copies = PyMem_New(Copy, (size_t)table->count + 1);
    snapshot->is_copied = PyMem_Calloc((size_t)table->count + 1, sizeof(bool));
    if (snapshot->copies == NULL || snapshot->is_copied == NULL) {
        Py_DECREF(snapshot);
        return PyErr_NoMemory();
    }
    snapshot->count = table->count;
    snapshot->order = by_use ? BY_USE : BY_ARRIVAL;
    snapshot->backwards = backwards;
    for (int i = 0; i <= (by_use ? PINS - YOUNG : 0); i++) {
        List list = by_use ? table->groups[backwards ? YOUNG + i : PINS - i] : table->arrivals;
        snapshot->starts[i] = backwards ? list.last : list.first;
    }
    snapshot->table = table;
    snapshot->other = table->snapshots;
    table->snapshots = snapshot;
    return (PyObject *)snapshot;
}

static void release(Snapshot *snapshot)
{
    if (snapshot->table != NULL) {
        Snapshot **reference = &snapshot->table->snapshots;
        while (*reference != snapshot)
            reference = &(*reference)->other;
        *reference = snapshot->other;
        snapshot->table = NULL;
    }
    for (Number number = 1; snapshot->owned > 0; number++) {
        PyObject *key = snapshot->is_copied[number] ? snapshot->copies[number].key : NULL;
        snapshot->owned -= key != NULL;
        Py_XDECREF(key);
    }
    PyMem_Free(snapshot->copies);
    PyMem_Free(snapshot->is_copied);
    snapshot->copies = NULL;
    snapshot->is_copied = NULL;
}

static PyObject *snapshot_next(Snapshot *snapshot)
{
    for (Number *next = snapshot->starts; next < snapshot->starts + GROUPS; next++) {
        if (*next == NO_RECORD)
            continue;
        Copy *copy = copy_of(snapshot, *next);
        PyObject *key = copy->key;
        copy->key = NULL;
        snapshot->owned--;
        *next = copy->next;
        return key;
    }
    release(snapshot);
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
