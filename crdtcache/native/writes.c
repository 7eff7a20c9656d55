/* `set` on the terms that Python has given: it stamps a write, stores it, and notes it in the batch. */
#include "front.h"

#define WORTH_TERMS 4 /* fewer writes do not pay for the calls that begin and settle a batch */
#define LONGEST_SPAN_S ((int64_t)1 << 32) /* 136 years */
#define LONGEST_WIDE_TEXT 8192 /* characters */

static bool has_terms(const Front *front)
{
    return front->terms_turn == LOCK_OF(front)->turns && LOCK_OF(front)->depth == 0 && front->batch != NULL
           && front->batch->count < BATCH && table_of(front) != NULL;
}

/* Ask Python for terms. If the last ones were of little use, it is not asked for the next `patience` writes. */
static bool get_terms(Front *front)
{
    if (has_terms(front))
        return true;
    if (front->served < WORTH_TERMS)
        front->pause = front->patience;
    front->served = WORTH_TERMS;
    if (front->pause > 0 && front->pause--)
        return false;
    front->served = 0;
    return LOCK_OF(front)->depth == 0 && succeeded(PyObject_CallNoArgs(front->objects[BEGIN])) && has_terms(front);
}

/* The time to live in ms, or 0 for ever. Negative to decline, and with an exception. */
static int64_t span_of(Front *front, PyObject *ttl)
{
    if (ttl == front->objects[DEFAULT_TTL]) {
        if (!front->jitter || !front->default_span)
            return front->default_span;
        PyObject *random = Py_NewRef(front->objects[RANDOM]);
        Py_SETREF(random, PyObject_CallNoArgs(random));
        double share = random != NULL && PyFloat_CheckExact(random) ? PyFloat_AS_DOUBLE(random) : -1;
        Py_XDECREF(random);
        int64_t span = front->default_span;
        return 0 <= share && share < 1 ? span - (int64_t)(span * front->jitter * share) : -1;
    }
    int overflow;
    double seconds = PyFloat_CheckExact(ttl) ? PyFloat_AS_DOUBLE(ttl)
                     : PyLong_CheckExact(ttl) ? PyLong_AsLongLongAndOverflow(ttl, &overflow) : 0;
    if (ttl == Py_None || (0 < seconds && seconds < LONGEST_SPAN_S && seconds == (int64_t)seconds))
        return (int64_t)seconds * 1000;
    if (ttl == front->objects[LAST_TTL])
        return front->last_span;
    PyObject *told = PyObject_CallOneArg(front->objects[SPAN_OF], ttl);
    int64_t span = told != NULL ? PyLong_AsLongLong(told) : -1;
    Py_XDECREF(told);
    if (span <= 0 || span >= 1000 * LONGEST_SPAN_S)
        return -1;
    front->last_span = span;
    Py_XSETREF(front->objects[LAST_TTL], Py_NewRef(ttl));
    return span;
}

/* Whether Python stores `text` as it is: it is ASCII, or short and without half an emoji. */
static bool is_plain_text(PyObject *text)
{
    bool is_plain = PyUnicode_IS_ASCII(text) || PyUnicode_GET_LENGTH(text) <= LONGEST_WIDE_TEXT;
    for (Py_ssize_t i = 0; is_plain && PyUnicode_KIND(text) > 1 && i < PyUnicode_GET_LENGTH(text); i++)
        is_plain = !Py_UNICODE_IS_SURROGATE(PyUnicode_READ_CHAR(text, i));
    return is_plain;
}

/* It calls no `encode=`. The write may still be declined, and a codec must see each value only once. */
static PyObject *stored_form(Front *front, PyObject *value)
{
    if (!(PyUnicode_CheckExact(value) || PyBytes_CheckExact(value) || PyLong_CheckExact(value) || value == Py_None
          || PyBool_Check(value) || PyFloat_CheckExact(value)))
        return format_encode(FORMAT_OF(front), value, front->largest_value, NULL);
    int overflow = 0;
    if (PyLong_CheckExact(value))
        PyLong_AsLongLongAndOverflow(value, &overflow);
    bool is_scalar = PyUnicode_CheckExact(value) ? is_plain_text(value) : !overflow;
    return is_scalar && weight(value) <= front->largest_value ? Py_NewRef(value) : NULL;
}

/* Whether Python wants to make each change of `key` itself. True with an exception, too. */
static bool is_special(const Front *front, PyObject *key)
{
    PyObject *special = front->objects[SPECIAL], *watched = front->objects[WATCHED], *heard = front->objects[HEARD];
    if (PyTuple_CheckExact(key) && PyTuple_GET_SIZE(key) == 3 && PyBytes_CheckExact(PyTuple_GET_ITEM(key, 0)))
        return true; /* perhaps a regional key, which has a guard */
    for (Py_ssize_t i = 0; PyUnicode_CheckExact(key) && i < PyTuple_GET_SIZE(heard); i++)
        if (PyUnicode_Tailmatch(key, PyTuple_GET_ITEM(heard, i), 0, PY_SSIZE_T_MAX, -1))
            return true;
    return (PyDict_GET_SIZE(special) && PyDict_Contains(special, key))
           || (PyDict_GET_SIZE(watched) && PyDict_Contains(watched, key));
}

/* Prepare the next note of the batch. It counts once `displaced_count` has grown. */
static Displaced *displaced_of(Front *front, const Record *record, bool was_evicted)
{
    Displaced *displaced = &front->batch->displaced[front->batch->displaced_count];
    record_read(record, &displaced->entry);
    displaced->entry.value = Py_NewRef(was_evicted && front->terms.keeps_values ? displaced->entry.value : Py_None);
    displaced->key = Py_NewRef(record->key);
    displaced->was_evicted = was_evicted;
    return displaced;
}

/* Keep the note, if there is one, only if the change has succeeded. Returns whether it has. */
static bool conclude(Front *front, Displaced *displaced, int status)
{
    if (displaced != NULL && status == 0) {
        front->batch->displaced_count++;
    } else if (displaced != NULL) {
        Py_DECREF(displaced->key);
        Py_DECREF(displaced->entry.value);
    }
    return status == 0;
}

static bool may_be_number(PyObject *value)
{
    if (PyUnicode_CheckExact(value) && 0 < PyUnicode_GET_LENGTH(value) && PyUnicode_GET_LENGTH(value) <= 20)
        return PyUnicode_READ_CHAR(value, 0) <= '9';
    return PyLong_CheckExact(value);
}

/* Evict the oldest value if the terms cover it. A ghost is left without a value, so Python evicts all numbers. */
static bool evict(Front *front, Table *table)
{
    Terms *terms = &front->terms;
    bool may_evict = terms->evictions > 0 && table->bytes_of[GHOST] < terms->most_ghost_bytes
                     && (terms->frees_bytes || table->bytes <= table->max_bytes);
    Record *victim = may_evict && budget_evicts(table) ? order_oldest(table) : NULL;
    if (victim == NULL || victim->state != LIVE || victim->has_annex || weight(victim->value) > terms->largest_victim
        || (!terms->forgets && may_be_number(victim->value)) || is_special(front, victim->key))
        return false;
    bool is_covered = terms->oldest_victim <= victim->stamp && victim->stamp <= terms->newest_victim;
    if (victim->origin == terms->origin ? !is_covered : terms->forgets)
        return false;
    terms->evictions--;
    if (terms->forgets)
        terms->least_as_of = Py_MAX(terms->least_as_of, victim->as_of);
    Displaced *displaced = displaced_of(front, victim, true);
    Entry ghost = displaced->entry;
    ghost.state = GHOST;
    ghost.value = Py_None;
    int status = terms->forgets ? table_forget(table, victim) : table_store(table, victim->key, victim, &ghost, true);
    return conclude(front, displaced, status);
}

/* Store and note one write, which is a loaded value if it has an `as_of`.
 * No Python code runs between the last check of the terms and the end. */
static bool store(Front *front, PyObject *key, Entry *entry, int64_t now_ms)
{
    Record *held;
    if (!has_terms(front) || is_special(front, key) || table_find(table_of(front), key, &held) < 0 || !has_terms(front))
        return false;
    Table *table = table_of(front);
    Terms *terms = &front->terms;
    uint64_t stamp = Py_MAX((terms->last | (terms->step - 1)) + 1, (uint64_t)now_ms << terms->shift);
    if (stamp <= terms->last)
        return false;
    uint64_t as_of = entry->as_of;
    if (as_of && (held != NULL || as_of < terms->least_as_of || as_of >= stamp || stamp - as_of > terms->longest_load))
        return false;
    entry->stamp = entry->touch = stamp;
    entry->as_of = as_of ? as_of : stamp;
    entry->origin = entry->toucher = terms->origin;
    bool is_noted = held != NULL && (held->origin != terms->origin || held->state != LIVE);
    Displaced *displaced = is_noted ? displaced_of(front, held, false) : NULL;
    if (!conclude(front, displaced, table_store(table, key, held, entry, true)))
        return false;
    Batch *batch = front->batch;
    batch->keys[batch->count] = Py_NewRef(key);
    batch->as_ofs[batch->count] = as_of;
    batch->stamps[batch->count++] = terms->last = stamp;
    LOCK_OF(front)->is_in_debt = true;
    front->served++;
    return true;
}

/* What follows a write: make room, and wake the driver. False with an exception. */
static bool follow_write(Front *front)
{
    Table *table = (Table *)front->objects[TABLE];
    while (budget_over(table) && evict(front, table))
        continue;
    if (PyErr_Occurred() || (budget_over(table) && !succeeded(PyObject_CallNoArgs(front->objects[MAKE_ROOM]))))
        return false;
    if (front->objects[DRIVER] == Py_None)
        return true;
    PyObject *driver = Py_NewRef(front->objects[DRIVER]);
    PyObject *asleep = PyObject_GetAttr(driver, front->objects[ASLEEP_NAME]);
    bool is_done = asleep != NULL && (asleep == Py_False || succeeded(PyObject_CallMethod(driver, "wake", NULL)));
    Py_XDECREF(asleep);
    Py_DECREF(driver);
    return is_done;
}

/* Write `value`, and fill in `entry`. `extra_ms` is added to a time to live that ends. Returns the stored form. */
static PyObject *write_value(Front *front, PyObject *key, PyObject *value, PyObject *ttl, int64_t extra_ms, Entry *entry)
{
    int64_t span, now_ms;
    if (!get_terms(front) || (span = span_of(front, ttl)) < 0)
        return NULL;
    key = is_plain_key(key, front->longest_key) ? Py_NewRef(key) : PyObject_CallOneArg(front->objects[AS_KEY], key);
    PyObject *stored = entry->value = key != NULL && is_key(key) ? stored_form(front, value) : NULL;
    bool is_stored = stored != NULL && front_now(front, &now_ms) && 0 < now_ms && now_ms < 1000 * LONGEST_SPAN_S;
    entry->state = LIVE;
    entry->expires = is_stored && span ? now_ms + span + extra_ms : 0;
    is_stored = is_stored && store(front, key, entry, now_ms);
    Py_XDECREF(key);
    if (!is_stored || !follow_write(front))
        Py_CLEAR(stored);
    return stored;
}

/* put_loaded(key, value, ttl, as_of, extra_ms): the stored form of the value, or MISSING to decline. */
PyObject *front_put_loaded(Front *front, PyObject *arguments)
{
    PyObject *key, *value, *ttl, *stored = NULL;
    unsigned long long as_of;
    long long extra_ms;
    if (!PyArg_ParseTuple(arguments, "OOOKL:put_loaded", &key, &value, &ttl, &as_of, &extra_ms))
        return NULL;
    Entry entry = {.as_of = as_of};
    bool needs_jitter = front->jitter && ttl != front->objects[DEFAULT_TTL]; /* a `set` with a ttl has none */
    if (as_of && !needs_jitter && 0 <= extra_ms && extra_ms < 1000 * LONGEST_SPAN_S)
        stored = write_value(front, key, value, ttl, extra_ms, &entry);
    return stored != NULL || PyErr_Occurred() ? stored : Py_NewRef(front->objects[MISSING]);
}

PyObject *front_set(Front *front, PyObject *key, PyObject *value, PyObject *ttl, bool wants_version)
{
    Entry entry = {0};
    if (!succeeded(write_value(front, key, value, ttl, 0, &entry)))
        return NULL;
    if (!wants_version)
        Py_RETURN_NONE;
    PyObject *fields = Py_BuildValue("((KK))", (unsigned long long)entry.stamp, (unsigned long long)entry.origin);
    PyObject *version = fields ? PyTuple_Type.tp_new((PyTypeObject *)front->objects[VERSION], fields, NULL) : NULL;
    Py_XDECREF(fields);
    return version;
}

/* Take terms. They hold from the end of this turn of the lock until the next one begins. */
PyObject *front_allow(Front *front, PyObject *arguments)
{
    Terms terms;
    PyObject *given[LAST_TTL];
    if (!PyArg_ParseTuple(arguments, "(KKKiO!O!iKKLLpppKK)O!OO:allow", &terms.origin, &terms.last, &terms.step,
                          &terms.shift, &PyDict_Type, &given[SPECIAL], &PyDict_Type, &given[WATCHED], &terms.evictions,
                          &terms.oldest_victim, &terms.newest_victim, &terms.largest_victim, &terms.most_ghost_bytes,
                          &terms.forgets, &terms.frees_bytes, &terms.keeps_values, &terms.least_as_of,
                          &terms.longest_load, &PyTuple_Type, &given[HEARD], &given[DRIVER], &given[RANDOM]))
        return NULL;
    if (LOCK_OF(front)->depth == 0 || LOCK_OF(front)->is_in_debt)
        return PyErr_Format(PyExc_RuntimeError, "terms are given under the lock, after the last batch is settled");
    if (front->batch == NULL && (front->batch = PyMem_Malloc(sizeof(Batch))) == NULL)
        return PyErr_NoMemory();
    front->batch->count = front->batch->displaced_count = 0;
    terms.evictions = Py_MIN(terms.evictions, BATCH);
    front->terms = terms;
    for (int i = SPECIAL; i <= RANDOM; i++)
        Py_XSETREF(front->objects[i], Py_NewRef(given[i]));
    front->terms_turn = LOCK_OF(front)->turns + 1;
    Py_RETURN_NONE;
}

static bool append(PyObject *list, PyObject *item)
{
    bool is_appended = item != NULL && PyList_Append(list, item) == 0;
    Py_XDECREF(item);
    return is_appended;
}

/* The lists of `crdtcache.core.batches.Batch`. The lock is held, so the batch does not change meanwhile. */
PyObject *front_batch(Front *front, PyObject *unused)
{
    enum { STAMPS, KEYS, REPLACED_KEYS, REPLACED, EVICTED_KEYS, EVICTED, LOADS };
    const Batch *batch = front->batch;
    PyObject *lists = Py_BuildValue("([][][][][][][])");
    bool is_made = lists != NULL;
    for (int i = 0; is_made && batch != NULL && i < batch->count; i++) {
        unsigned long long stamp = batch->stamps[i], as_of = batch->as_ofs[i];
        is_made = append(PyTuple_GET_ITEM(lists, STAMPS), PyLong_FromUnsignedLongLong(stamp))
                  && append(PyTuple_GET_ITEM(lists, KEYS), Py_NewRef(batch->keys[i]))
                  && (!as_of || append(PyTuple_GET_ITEM(lists, LOADS), Py_BuildValue("(KK)", stamp, as_of)));
    }
    for (int i = 0; is_made && batch != NULL && i < batch->displaced_count; i++) {
        const Displaced *each = &batch->displaced[i];
        PyObject *keys = PyTuple_GET_ITEM(lists, each->was_evicted ? EVICTED_KEYS : REPLACED_KEYS);
        PyObject *entries = PyTuple_GET_ITEM(lists, each->was_evicted ? EVICTED : REPLACED);
        is_made = append(keys, Py_NewRef(each->key)) && append(entries, entry_tuple(&each->entry));
    }
    if (!is_made)
        Py_CLEAR(lists);
    return lists;
}

PyObject *front_end_batch(Front *front, PyObject *unused)
{
    for (Batch *batch = front->batch; batch != NULL && batch->count > 0;)
        Py_DECREF(batch->keys[--batch->count]);
    for (Batch *batch = front->batch; batch != NULL && batch->displaced_count > 0;)
        conclude(front, &batch->displaced[--batch->displaced_count], -1);
    LOCK_OF(front)->is_in_debt = false;
    Py_RETURN_NONE;
}
