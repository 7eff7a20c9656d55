/* The records in the order of their expiry: `crdtcache.core.table.expiry_wheel`.
 *
 * Two rings of slots: the near one has slots of 64 ms, the far one of 65 s. Far slots below `moved` are being emptied
 * into the near ring, and get no new records.
 */
#include "parts.h"

#define NEAR_BITS 6
#define FAR_BITS 16

static uint64_t slot_number(RingName name, uint64_t expires)
{
    return expires >> (name == NEAR_RING ? NEAR_BITS : FAR_BITS);
}

/* The position of the first slot whose number is at least `number`. */
static size_t position_of(const Ring *ring, uint64_t number)
{
    size_t low = 0, high = ring->count;
    if (high && ring->slots[high - 1].number <= number) /* with one ttl, it is nearly always the last */
        return ring->slots[high - 1].number == number ? high - 1 : high;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (ring->slots[middle].number < number)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static void remove_slots(Ring *ring, size_t position, size_t count)
{
    ring->count -= count;
    if (count)
        memmove(&ring->slots[position], &ring->slots[position + count], (ring->count - position) * sizeof(Slot));
}

/* Make room for one more slot in each ring, so that `expiry_set` cannot fail. */
int expiry_reserve(Table *table)
{
    for (Ring *ring = &table->rings[NEAR_RING]; ring <= &table->rings[FAR_RING]; ring++) {
        if (ring->count < ring->room && ring->room <= 4 * ring->count + 64)
            continue;
        size_t room = 2 * ring->count + 8;
        Slot *slots = PyMem_Realloc(ring->slots, room * sizeof(Slot));
        if (slots == NULL) {
            PyErr_NoMemory();
            return -1;
        }
        ring->slots = slots;
        ring->room = room;
    }
    return 0;
}

List *expiry_list(Table *table, const Record *record)
{
    Ring *ring = &table->rings[record->ring];
    return &ring->slots[position_of(ring, slot_number(record->ring, record->expires))].records;
}

static void join_ring(Table *table, Record *record, RingName name)
{
    Ring *ring = &table->rings[name];
    uint64_t number = slot_number(name, record->expires);
    size_t position = position_of(ring, number);
    Slot *slot = &ring->slots[position];
    if (position == ring->count || slot->number != number) {
        memmove(slot + 1, slot, (ring->count++ - position) * sizeof(Slot));
        *slot = (Slot){number, {NO_RECORD, NO_RECORD}};
    }
    list_append(table, &slot->records, BY_EXPIRY, record);
    record->ring = name;
    table->expiring++;
}

static void leave_ring(Table *table, Record *record)
{
    Ring *ring = &table->rings[record->ring];
    size_t position = position_of(ring, slot_number(record->ring, record->expires));
    list_remove(table, &ring->slots[position].records, BY_EXPIRY, record);
    if (ring->slots[position].records.first == NO_RECORD)
        remove_slots(ring, position, 1);
    record->ring = NO_RING;
    table->expiring--;
}

/* Give a record its expiry. `is_scheduled`: `expiry_due` is to return it then; that needs `expiry_reserve` first. */
void expiry_set(Table *table, Record *record, uint64_t expires, bool is_scheduled)
{
    uint64_t far = expires >> FAR_BITS;
    bool stays = is_scheduled && record->ring == FAR_RING && record->expires >> FAR_BITS == far && far >= table->moved;
    if (!stays && record->ring != NO_RING)
        leave_ring(table, record);
    record->expires = expires;
    if (is_scheduled)
        table->earliest_ms = Py_MIN(table->earliest_ms, expires);
    if (!stays && is_scheduled)
        join_ring(table, record, far < table->moved ? NEAR_RING : FAR_RING);
}

/* Empty the rings. The caller sets the `ring` of each record that stays. */
void expiry_reset(Table *table)
{
    PyMem_Free(table->rings[NEAR_RING].slots);
    PyMem_Free(table->rings[FAR_RING].slots);
    memset(table->rings, 0, sizeof table->rings);
    table->moved = table->expiring = 0;
    table->earliest_ms = UINT64_MAX;
}

/* Move the records of the far slots that begin within a minute. Until a slot begins, each call moves only some. */
static int bring_near(Table *table, uint64_t now_ms, Py_ssize_t most)
{
    Ring *ring = &table->rings[FAR_RING];
    while (ring->count && ring->slots[0].number <= (now_ms >> FAR_BITS) + 1) {
        uint64_t far = ring->slots[0].number;
        table->moved = far + 1;
        for (Py_ssize_t count = 0; ring->count && ring->slots[0].number == far; count++) {
            if (far > now_ms >> FAR_BITS && count / 4 >= most)
                return 0;
            if (expiry_reserve(table) < 0)
                return -1;
            Record *record = record_at(table, ring->slots[0].records.first);
            leave_ring(table, record);
            join_ring(table, record, NEAR_RING);
        }
    }
    return 0;
}

/* Take the expired records out of a slot, the last one first, until `keys` has `most`. */
static int take_due(Table *table, List *slot, uint64_t now_ms, Py_ssize_t most, PyObject *keys)
{
    for (Number number = slot->last; number && PyList_GET_SIZE(keys) < most;) {
        Record *record = record_at(table, number);
        number = record->links[BY_EXPIRY].earlier;
        if (record->expires > now_ms)
            continue;
        if (PyList_Append(keys, record->key) < 0)
            return -1;
        list_remove(table, slot, BY_EXPIRY, record);
        record->ring = NO_RING;
        table->expiring--;
    }
    return 0;
}

static uint64_t begin_ms(const Ring *ring, int bits)
{
    return ring->count ? ring->slots[0].number << bits : UINT64_MAX;
}

PyObject *expiry_due(Table *table, uint64_t now_ms, Py_ssize_t most)
{
    PyObject *keys = PyList_New(0);
    int status = keys == NULL ? -1 : bring_near(table, now_ms, most);
    Ring *ring = &table->rings[NEAR_RING];
    size_t emptied = 0;
    while (status == 0 && emptied < ring->count && ring->slots[emptied].number <= now_ms >> NEAR_BITS) {
        status = take_due(table, &ring->slots[emptied].records, now_ms, most, keys);
        if (ring->slots[emptied].records.first != NO_RECORD)
            break;
        emptied++;
    }
    remove_slots(ring, 0, emptied);
    if (status == 0 && PyList_GET_SIZE(keys) < most) {
        uint64_t first_ms = Py_MIN(begin_ms(ring, NEAR_BITS), begin_ms(&table->rings[FAR_RING], FAR_BITS));
        table->earliest_ms = Py_MAX(now_ms + 1, first_ms);
    }
    if (status < 0)
        Py_CLEAR(keys);
    return keys;
}

static PyObject *first_slot(const Ring *ring)
{
    return ring->count ? PyLong_FromUnsignedLongLong(ring->slots[0].number) : Py_NewRef(Py_None);
}

static PyObject *first_slots(PyObject *self, PyObject *unused)
{
    const Ring *rings = TABLE_OF(self)->rings;
    return Py_BuildValue("NN", first_slot(&rings[NEAR_RING]), first_slot(&rings[FAR_RING]));
}

static PyObject *may_be_due(PyObject *self, PyObject *time)
{
    long long now_ms = PyLong_AsLongLong(time);
    if (now_ms == -1 && PyErr_Occurred())
        return NULL;
    return PyBool_FromLong(now_ms >= 0 && expiry_may_be_due(TABLE_OF(self), now_ms));
}

static Py_ssize_t count_expiring(PyObject *self) { return TABLE_OF(self)->expiring; }

PyTypeObject WheelType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.Wheel",
    .tp_doc = "The keys of a table by expiry.",
    .tp_base = &PartType,
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE,
    .tp_as_sequence = &(PySequenceMethods){.sq_length = count_expiring},
    .tp_methods = (PyMethodDef[]){{"first_slots", first_slots, METH_NOARGS}, {"may_be_due", may_be_due, METH_O}, {NULL}},
};
